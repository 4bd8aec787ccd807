//! The syntax of a declaration.

/// Declares the operations of a feature. Each entry defines a type in [`crate::op`] that implements
/// [`Operation`](super::Operation).
///
/// ```text
/// /// The summary, and then further paragraphs.
/// ReadPins: Post "/channel/pins" (PinsRequest) -> PinsResponse {
///     access: UsersWith(Pins, Fixed),
///     /// The meaning of the subject's user.
///     subject: ActorParam,
///     example: r#"{"channel_id":"group1","channel_type":2,"login_uid":"ann"}"#,
/// }
///
/// /// The request of a `Get` is its query string.
/// GetChannel: Get "/channel/info" (ChannelParam) -> ChannelInfo {
///     access: BackendOnly,
///     example: "channel_id=group1&channel_type=2",
/// }
/// ```
///
/// An entry has these fields of [`Declaration`](super::Declaration), in this order: `access`, `subject`, `maxima`,
/// `format`, `query`, `path_parameter`, `other_responses` and `example`. Only `access` has no default.
///
/// - [`crate::input`] has the rules for the type of a request.
/// - Read a message ID with [`MessageIdParam`](crate::input::MessageIdParam), and return it as `message_idstr`.
/// - `tests/e2e/openapi.rs` sends the example, with and without each field. Its server has the users `ann` and `bob`,
///   and their group `group1`.
///
/// # Operations of users
///
/// - The operation is a `Post` in the default format.
/// - The user is not a field of the request, but a [`subject`](crate::subject). A request type has one subject.
/// - Name the request's channel `channel_id` and `channel_type`, at the top level. Only then does the client API reject
///   command channels and channels that were never created.
macro_rules! operations {
    ($(
        $(#[doc = $description:literal])+
        $name:ident: $method:ident $path:tt ($request:ty) -> $response:ty {
            access: $access:expr,
            $($(#[doc = $user_description:literal])* subject: $subject:ty,)?
            $(maxima: $maxima:expr,)?
            $(format: $format:ident,)?
            $(query: $query:ty,)?
            $(path_parameter: $path_parameter:ty,)?
            $(other_responses: $other_responses:expr,)?
            $(example: $example:expr,)?
        }
    )+) => {
        pub(crate) const DECLARATIONS: &[&$crate::operation::Declaration] =
            &[$(<op::$name as $crate::operation::Operation>::DECLARATION),+];

        pub(crate) fn visit_operations(visitor: &mut impl $crate::operation::OperationVisitor) {
            $(visitor.visit::<op::$name>();)+
        }

        pub(crate) mod op {
            #[allow(unused_imports, reason = "some features have no types of their own")]
            use super::*;
            #[allow(unused_imports, reason = "a feature uses only some of the variants")]
            use $crate::operation::{Access::*, ClientFeature::*, Cost::*};
            use $crate::operation::{Declaration, Method, Operation, RequestFormat, operations};
            use $crate::response::ResponseBody;
            use $crate::schema::TypeSchema;
            $(
                $(#[doc = $description])+
                pub struct $name;

                impl Operation for $name {
                    type Request = $request;
                    type Subject = operations!(@type $($subject)?);
                    type Query = operations!(@type $($query)?);
                    type Response = $response;

                    const DECLARATION: &'static Declaration = &Declaration {
                        name: stringify!($name),
                        description: &[$($description),+],
                        method: Method::$method,
                        path: $path,
                        path_parameter: operations!(@first $(Some(TypeSchema::of::<$path_parameter>()),)? None),
                        access: $access,
                        format: operations!(
                            @first $(RequestFormat::$format,)? RequestFormat::default_for(Method::$method)
                        ),
                        request: TypeSchema::of::<Self::Request>(),
                        subject: TypeSchema::of::<Self::Subject>(),
                        query: TypeSchema::of::<Self::Query>(),
                        responses: <Self::Response as ResponseBody>::FORMS,
                        other_responses: operations!(@first $($other_responses,)? &[]),
                        user_description: &[$($($user_description),*)?],
                        maxima: operations!(@first $($maxima,)? &[]),
                        example: operations!(@first $($example,)? ""),
                    };
                }
            )+
        }
    };
    // These rules supply the default of an omitted field.
    (@type) => { () };
    (@type $type:ty) => { $type };
    (@first $value:expr $(, $default:expr)?) => { $value };
}
pub(crate) use operations;
