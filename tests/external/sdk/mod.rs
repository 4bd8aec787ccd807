//! Runs the published SDKs, unmodified, against the real server.
//!
//! Each SDK has its own module, which a test filter such as `sdk::wukongimjssdk_1_3_5::` can select. Every SDK runs the
//! shared cases in [`cases`], and the tests in [`mixed`] use several SDKs at once. All tests are ignored by default,
//! because the SDKs must first be installed with `scripts/clients.sh`. A selected test fails if its SDK is missing.

/// Declares one test for each shared case. The arguments are the `ignore` attribute and a variant of `Client`.
macro_rules! shared_cases {
    (#[$ignore:meta] $client:ident) => {
        shared_cases!(#[$ignore] $client:
            two_users_exchange_messages,
            group_members_receive_messages_in_order,
            non_member_and_wrong_token_are_rejected,
            kicked_client_does_not_reconnect,
            server_crash_loses_no_messages,
            resent_message_is_stored_once
        );
    };
    (#[$ignore:meta] $client:ident: $($case:ident),*) => {$(
        #[test]
        #[$ignore]
        fn $case() {
            crate::sdk::cases::$case(crate::sdk::client::Client::$client);
        }
    )*};
}

mod cases;
mod client;
mod editing;
mod helpers;
mod jose;
mod mixed;
mod oidc;
mod proxy;
mod resize;
mod subscriptions;
mod user;
mod web_push;
mod wukongimjssdk_1_0_4;

mod wukongimjssdk_1_3_5 {
    shared_cases!(
        #[ignore = "needs Node.js and `scripts/clients.sh js`"]
        JavaScript
    );
}

mod easyjssdk_2_0_5 {
    shared_cases!(
        #[ignore = "needs Node.js and `scripts/clients.sh js`"]
        EasyJavaScript
    );
}

mod wukong_easy_sdk_0_1_0 {
    shared_cases!(
        #[ignore = "needs Python and `scripts/clients.sh python`"]
        EasyPython
    );
}

mod go_sdk_1_0_0 {
    shared_cases!(
        #[ignore = "needs Go and `scripts/clients.sh go`"]
        Go
    );
}
