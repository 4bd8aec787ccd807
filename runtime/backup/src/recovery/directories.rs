//! Opens the data directories of stopped nodes as the source of a backup.

use crate::cluster_snapshot::StoreLayout;
use crate::restore_info::RestoreInfo;
use crate::source::Source;
use crate::workers::print_notice;
use crate::{Error, Result, limits};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::PathBuf;
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::rows::{Replica, RowFormat};
use wukong_api::store::versions::StoreVersions;
use wukong_storage::{OpenError, PLUGINS_FILE, StoppedStore, file};
use wukong_types::backup::{self, DataInfo};
use wukong_util::clock::wall_ms;

/// Opens the directories at `paths`. The first one provides the plugin configurations.
pub fn open(paths: &[PathBuf]) -> Result<Source<'static>> {
    let Some(first_path) = paths.first().filter(|_| paths.len() <= limits::STORES_MAX) else {
        let count = paths.len();
        let max = limits::STORES_MAX;
        return Err(Error::Usage(format!("{count} data directories were specified. Specify 1 to {max}")));
    };
    let mut opened: Vec<(&PathBuf, StoppedStore)> = Vec::new();
    for path in paths {
        print_notice(&format!("opening {}", path.display()));
        let store = StoppedStore::open(path).map_err(|error| match error {
            OpenError::Locked { .. } => Error::Usage(format!(
                "{} is in use by a running process. Stop it first. To back up a running server, omit --data-dir",
                path.display()
            )),
            error => error.into(),
        })?;
        for (other_path, other) in &opened {
            check_compatible(&store, other)
                .map_err(|reason| Error::Usage(format!("{} and {} {reason}", other_path.display(), path.display())))?;
        }
        opened.push((path, store));
    }
    let first = &opened[0].1;
    let info = DataInfo {
        cluster: first.identity().cluster.to_string(),
        taken_ms: wall_ms(),
        node_id: backup::NodeId(first.identity().node.0),
        plugins: file::read_checksummed(&first_path.join(PLUGINS_FILE))?,
        restore_history: RestoreInfo::read(first_path)?.history(),
    };
    let stores = opened.iter().map(|(_, store)| replica(store)).collect();
    let layout =
        StoreLayout { outdated: find_outdated(&opened), ..StoreLayout::new(stores, first.topology().as_ref()) };
    let stores = BTreeMap::from_iter(opened.into_iter().map(|(_, store)| (replica(&store), store)));
    Ok(Source::from_stores(stores, info, layout))
}

const fn replica(store: &StoppedStore) -> Replica {
    Replica { node: store.identity().node, store: store.identity().store }
}

/// Checks that two stores are different members of one cluster. The error completes a sentence about both directories.
fn check_compatible(a: &StoppedStore, b: &StoppedStore) -> std::result::Result<(), &'static str> {
    if a.identity().store == b.identity().store {
        Err("are copies of the same data directory. Specify only the newer one")
    } else if a.identity().cluster != b.identity().cluster || a.topology().is_none() || b.topology().is_none() {
        Err("do not belong to the same cluster. Specify only the directories of one cluster")
    } else {
        Ok(())
    }
}

/// Returns the stores that may lack writes that they have acknowledged, such as an older copy of a directory.
fn find_outdated(opened: &[(&PathBuf, StoppedStore)]) -> Vec<Replica> {
    let versions = Vec::from_iter(opened.iter().map(|(_, store)| read_versions(store)));
    let mut outdated = Vec::new();
    for ((path, store), own) in opened.iter().zip(&versions) {
        let is_behind = |own: &StoreVersions| {
            own.is_rolled_back || versions.iter().flatten().any(|other| own.is_behind(replica(store), other.all()))
        };
        if store.may_have_lost_writes() || own.as_ref().is_none_or(is_behind) {
            let path = path.display();
            print_notice(&format!("{path} may be an older copy or incomplete, so it does not count toward a majority"));
            outdated.push(replica(store));
        }
    }
    outdated
}

/// Returns the store versions, which are empty on a standalone node, or `None` if they are corrupt.
fn read_versions(store: &StoppedStore) -> Option<StoreVersions> {
    let key = keys::singleton(NODE_SLOT, table::STORE_VERSIONS);
    let mut versions = Some(StoreVersions::default());
    let scan = store.snapshot().scan(Family::Raft, (&key, &keys::after(&key)), false, |_, value| {
        versions = StoreVersions::decode(&Bytes::copy_from_slice(value)).ok();
        false
    });
    scan.ok().and(versions)
}
