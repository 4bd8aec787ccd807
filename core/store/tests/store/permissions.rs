//! Generates the tables of docs/reference/permissions.md from [`authorize`]. `tests/e2e/access/permissions.txt` has the
//! handwritten expectations.

use super::tables::check_generated;
use wukong_base::ids::access_rules::AccessRules;
use wukong_base::ids::{ChannelKey, kind};
use wukong_store::access::{AccessError, AccessInput, Action, Contact, ListEntries, authorize_user};
use wukong_store::lists::{ChannelFlags, ChannelRecord, ListHead};

const BEGIN: &str = "<!-- tables: UPDATE=1 cargo test -p wukong-store --test store permissions:: writes them -->\n";

const ACTIONS: [(&str, Action); 9] = [
    ("Send", Action::Send),
    ("Receive", Action::Receive),
    ("SUB", Action::Subscribe),
    ("Read", Action::Read),
    ("Mark read", Action::KeepConversation),
    ("Receipts", Action::ReadReceipts),
    ("Edit", Action::Edit),
    ("Unreact", Action::Recall),
    ("Moderate", Action::Moderate),
];

/// The title, the types, the id and the cases of each table. A case is a list of the facts that `is_allowed` knows.
const TABLES: [(&str, &[u8], &str, &[&str]); 7] = [
    ("Direct chats (type 1)", &[1], "ann@bob", &["named", "named, blocked", "named, not a contact", "other user"]),
    (
        "Groups (types 2, 4, 5, 8, and 12 to 255)",
        &[2, 4, 5, 8, 12, 255],
        "team",
        &[
            "member",
            "member, on the deny list",
            "member, not on the allow list",
            "member, `post: admins`",
            "member, channel banned",
            "member, disbanded",
            "other user",
            "other user, not created",
        ],
    ),
    (
        "Rooms (types 7 and 9)",
        &[7, 9],
        "room",
        &[
            "member",
            "other user",
            "member, open",
            "member, open, not on the allow list",
            "other user, open",
            "other user, open, `allow_comments`",
            "other user, open, `allow_comments`, not on the allow list",
            "other user, open, on the deny list",
            "other user, open, disbanded",
            "visitor, open",
        ],
    ),
    (
        "Info channels (type 6)",
        &[6],
        "news",
        &[
            "member",
            "other user",
            "other user, `allow_comments`",
            "other user, on the deny list",
            "other user, not on the allow list",
            "other user, not created",
            "other user, disbanded",
            "visitor",
        ],
    ),
    ("Customer service channels (type 3)", &[3], "ann|shop", SUPPORT_CASES),
    ("Visitors channels (type 10)", &[10], "ann", SUPPORT_CASES),
    (
        "Agent channels (type 11)",
        &[11],
        "ann@bot",
        &["named", "named, not created", "named, blocked", "named, not a contact", "other user"],
    ),
];

const SUPPORT_CASES: &[&str] = &[
    "named",
    "named, not created",
    "named, on the deny list",
    "named, disbanded",
    "member",
    "member, blocked",
    "other user",
];

fn is_allowed(channel: &ChannelKey, case: &str, action: Action, strict: bool) -> bool {
    let (mut uid, mut contact, mut is_created, mut allowed_count) = ("eve", Contact::Unlisted, true, 0);
    let (mut flags, mut entries) = (ChannelFlags::default(), ListEntries::default());
    for fact in case.split(", ") {
        match fact {
            "other user" | "`post: admins`" => {}
            "named" => uid = "ann",
            "visitor" => uid = "kim___vstr",
            "member" => entries.member_floor = Some(0),
            "on the deny list" => entries.denied = true,
            "not on the allow list" => allowed_count = 1,
            "blocked" => contact = Contact::Denied,
            "not a contact" => contact = Contact::NotAllowed,
            "not created" => is_created = false,
            "channel banned" => flags.ban = true,
            "disbanded" => flags.disband = true,
            "open" => flags.allow_stranger = true,
            "`allow_comments`" => flags.allow_comments = true,
            _ => panic!("unknown fact {fact}"),
        }
    }
    let lists = [1, 1, allowed_count].map(|count| ListHead { count, ..ListHead::default() });
    let is_announcement = case.contains("`post: admins`");
    let (record, rules) =
        (ChannelRecord { flags, lists, is_announcement, ..ChannelRecord::default() }, AccessRules::new(strict));
    let input = AccessInput {
        record: Some(is_created.then_some(&record)),
        entries: Some(entries),
        contact: kind::counterpart(channel, uid).filter(|_| action.uses_contact()).map(|_| contact),
        ..AccessInput::new(channel, &rules, false)
    };
    let result = authorize_user(uid, &input, action);
    assert!(matches!(result, Ok(_) | Err(AccessError::Rejected(_))), "{channel:?}, {case}, {action:?}: {result:?}");
    result.is_ok()
}

fn markdown_row(id: &str, kind: u8, case: &str) -> String {
    let channel = ChannelKey { id: id.into(), kind };
    let cells =
        ACTIONS.map(|(_, action)| match [true, false].map(|strict| is_allowed(&channel, case, action, strict)) {
            [true, true] => "yes",
            [false, true] => "(yes)",
            [false, false] => "no",
            [true, false] => panic!("only the strict rules allow {action:?} in {channel:?} for: {case}"),
        });
    format!("| {case} | {} |\n", cells.join(" | "))
}

#[test]
fn permissions_doc_matches_the_authorization_function() {
    let header =
        format!("| Case | {} |\n|{}\n", ACTIONS.map(|(name, _)| name).join(" | "), "---|".repeat(1 + ACTIONS.len()));
    let mut text = String::new();
    for (title, kinds, id, cases) in TABLES {
        let rows = |kind: u8| cases.iter().map(|case| markdown_row(id, kind, case)).collect::<String>();
        kinds.iter().for_each(|kind| assert_eq!(rows(*kind), rows(kinds[0]), "type {kind} needs its own table"));
        text += &format!("\n### {title}\n\n{header}{}", rows(kinds[0]));
    }
    check_generated("docs/reference/permissions.md", BEGIN, &(text + "\n"));
}
