//! The formats of backups, for the golden files.

use crate::cluster_snapshot::StoreLayout;
use crate::packs::MessageRun;
use crate::repository::{Catalog, FORMAT};
use crate::rows::{self, KeyRange};
use crate::{BackupRpc, Manifest};
use sha2::{Digest, Sha256};
use wukong_api::store::Family;
use wukong_net::formats::FormatVisitor;
use wukong_net::rpc::Base64Bytes;
use wukong_types::backup::SnapshotInfo;

/// Lists the types that are stored or sent to other nodes.
pub fn visit_formats(visitor: &mut impl FormatVisitor) {
    visitor.requests::<BackupRpc>("BackupRpc");
    visitor.response::<Base64Bytes>("Backup");
    visitor.json::<SnapshotInfo>("backup/snapshot");
    visitor.json::<Manifest>("backup/manifest");
    visitor.postcard::<StoreLayout>("backup/layout");
    visitor.postcard::<Vec<KeyRange>>("backup/ranges");
    visitor.postcard::<Catalog>("backup/catalog");
    visitor.postcard::<Vec<MessageRun>>("backup/runs");
    visitor.bytes("backup/format", FORMAT.to_be_bytes().into());
    for family in Family::ALL {
        let mut row = Vec::new();
        rows::encode_row(&mut row, family, b"key", b"value");
        visitor.bytes(&format!("backup/row/{}", family.name()), row);
    }
    visitor.bytes("backup/page-markers", vec![rows::END_OF_RANGE, rows::UNREADABLE]);
    visitor.bytes("backup/page-checksum", rows::page_checksum(b"request", b"page").into());
    let mut digest = Sha256::new();
    rows::digest_value(&mut digest, b"value");
    visitor.bytes("backup/digest", digest.finalize().to_vec());
}
