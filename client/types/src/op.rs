//! All declared operations, each as a type that implements [`Operation`](crate::operation::Operation).

use crate::operation::Declaration;

macro_rules! features {
    ($($($module:ident)::+,)+) => {
        $(pub use crate::$($module)::+::op::*;)+

        /// Returns the declarations of all operations.
        pub fn all() -> impl Iterator<Item = &'static Declaration> {
            [$(crate::$($module)::+::DECLARATIONS),+].into_iter().flatten().copied()
        }
    };
}

features! {
    conversations,
    conversations::list,
    conversations::settings,
    files,
    members,
    members::groups,
    members::profiles,
    messages,
    messages::search,
    messages::send,
    messages::updates,
    notifications,
    pins,
    reactions,
    receipts,
    users,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::{Cost, Operation};
    use crate::subject::{ActorParam, USER_FIELDS};
    use serde_json::json;
    use wukong_proto::Actor;

    #[test]
    fn request_of_a_user_has_no_field_of_the_backend() {
        for operation in all().filter(|operation| operation.access.user_cost().is_some()) {
            let reserved = operation.subject.field_names();
            for field in operation.request.field_names() {
                assert!(!reserved.contains(&field) && !USER_FIELDS.contains(&&*field), "{}: {field}", operation.name);
            }
        }
    }

    #[test]
    fn costs_and_maxima_name_fields_of_their_request() {
        for operation in all() {
            let fields = operation.request.field_names();
            let mut named = Vec::from_iter(operation.maxima.iter().map(|(name, _)| *name));
            if let Some(Cost::PerItem(name)) = operation.access.user_cost() {
                named.push(name);
            }
            for name in named {
                assert!(fields.iter().any(|field| field == name), "{}: {name}", operation.name);
            }
        }
    }

    #[test]
    fn backend_body_has_the_fields_of_subject_and_request() {
        let subject = ActorParam { actor: Actor::from_login_uid("ann") };
        let body = ListOnlineUsers::backend_body(&subject, &Default::default());
        assert_eq!(body, json!({"login_uid": "ann", "uids": []}));
    }
}
