//! All declared operations, each as a type that implements [`Operation`](crate::operation::Operation).

use crate::operation::{Declaration, OperationVisitor};

macro_rules! features {
    ($($($module:ident)::+,)+) => {
        $(pub use crate::$($module)::+::op::*;)+

        /// Returns the declarations of all operations.
        pub fn all() -> impl Iterator<Item = &'static Declaration> {
            [$(crate::$($module)::+::DECLARATIONS),+].into_iter().flatten().copied()
        }

        /// Passes the type of each operation to `visitor`, in the order of [`all`].
        pub fn visit_all(visitor: &mut impl OperationVisitor) {
            $(crate::$($module)::+::visit_operations(visitor);)+
        }
    };
}

features! {
    account,
    backup,
    bench,
    clock,
    cluster,
    cluster::changes,
    cluster::compat,
    cluster::status,
    cluster::upgrade,
    conversations,
    conversations::list,
    conversations::settings,
    docs,
    files,
    hooks,
    hooks::calls,
    hooks::dead_letters,
    hooks::plugins,
    import,
    inspect,
    members,
    members::admission,
    members::groups,
    members::lookups,
    members::profiles,
    members::send_ban,
    messages,
    messages::events,
    messages::search,
    messages::send,
    messages::updates,
    node,
    notifications,
    pins,
    probes,
    reactions,
    receipts,
    reports,
    restore,
    retention,
    stats,
    timeline,
    unsupported,
    users,
    users::connections,
    users::directory,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::plugins::ConfigurePluginRequest;
    use crate::input::{Input, JsonText, Source};
    use crate::operation::{Access, Cost, Method, Operation, RequestFormat};
    use crate::subject::{ActorParam, Subject, USER_FIELDS};
    use serde::Deserialize;
    use serde_json::{Map, Value, json};
    use wukong_proto::{Actor, Uid};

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
    fn paths_declare_their_parameters() {
        for operation in all() {
            assert_eq!(operation.path.contains('{'), operation.path_parameter.is_some(), "{}", operation.name);
        }
    }

    /// The HTTP API decides by the path alone whether a request needs a token.
    #[test]
    fn public_paths_match_no_other_operation() {
        for public in all().filter(|operation| operation.access == Access::Public) {
            for other in all().filter(|other| other.access != Access::Public) {
                assert!(!public.matches_path(other.path) && !other.matches_path(public.path), "{}", other.name);
            }
        }
    }

    #[test]
    fn operations_with_a_dry_run_are_strict() {
        for operation in all().filter(|operation| operation.request.field_names().contains(&"dry_run".to_owned())) {
            assert_eq!(operation.format, RequestFormat::StrictJson, "{}", operation.name);
        }
    }

    #[test]
    fn operations_of_users_have_a_json_body() {
        for operation in all().filter(|operation| operation.access.user_cost().is_some()) {
            assert_eq!((operation.method, operation.format), (Method::Post, RequestFormat::Json), "{}", operation.name);
        }
    }

    /// Reads the example of each operation as its types, and writes it again.
    struct ExampleRoundTrip;

    impl OperationVisitor for ExampleRoundTrip {
        fn visit<O: Operation>(&mut self) {
            let Declaration { name, format, example, .. } = O::DECLARATION;
            if !matches!(format, RequestFormat::Json | RequestFormat::StrictJson) {
                return;
            }
            let rewrite = |body: &str| {
                let input = || Input::new(JsonText::parse(body.as_bytes()).expect(name), Source::Field);
                // The example of an operation that only users may call has no subject.
                let user = || O::Subject::of_user(Uid::new("ann").unwrap());
                let subject = O::Subject::deserialize(input()).unwrap_or_else(|_| user());
                O::backend_body(&subject, &O::Request::deserialize(input()).expect(name))
            };
            let written = rewrite(example);
            assert_eq!(rewrite(&written.to_string()), written, "{name}");
            for field in serde_json::from_str::<Value>(example).unwrap().as_object().into_iter().flat_map(Map::keys) {
                assert!(written.get(field).is_some(), "{name} has no field {field}");
            }
        }
    }

    #[test]
    fn examples_have_the_declared_types() {
        visit_all(&mut ExampleRoundTrip);
    }

    #[test]
    fn json_of_any_type_is_written_unchanged() {
        let config = json!({"on": true, "limit": null, "..nested": {"list": [false]}});
        let request = ConfigurePluginRequest { node_id: 1, config: config.clone().into() };
        assert_eq!(ConfigurePlugin::backend_body(&(), &request), json!({"node_id": 1, "config": config}));
    }

    #[test]
    fn backend_body_has_the_fields_of_subject_and_request() {
        let subject = ActorParam { actor: Actor::from_login_uid("ann") };
        let body = ListOnlineUsers::backend_body(&subject, &Default::default());
        assert_eq!(body, json!({"login_uid": "ann", "uids": []}));
    }
}
