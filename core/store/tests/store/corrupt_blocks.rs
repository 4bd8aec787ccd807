//! Tests reads of messages that were written again after their block became corrupt.

use bytes::Bytes;
use wukong_base::error::StoreFault;
use wukong_base::ids::{ChannelNo, SlotId};
use wukong_store::{Family, Load, Query, QueryResult, Snapshot, execute_load, keys};

/// A store in which only point reads succeed.
struct RewrittenBlock;

impl Snapshot for RewrittenBlock {
    fn get(&self, _: Family, _: &[u8]) -> Result<Option<Bytes>, StoreFault> {
        Ok(Some("row".into()))
    }

    fn scan(
        &self,
        _: Family,
        _: &[u8],
        _: &[u8],
        _: bool,
        _: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault> {
        Err(StoreFault::Corrupt)
    }
}

#[test]
fn range_of_one_message_is_read_by_its_key() {
    let key = |seq| Bytes::copy_from_slice(&keys::log(SlotId(0), ChannelNo(1), seq));
    let range = |end| Query::Range {
        family: Family::Log,
        from: key(5),
        to: key(end),
        rows_max: 9,
        bytes_max: 99,
        reverse: false,
    };
    let results = execute_load(&RewrittenBlock, &Load::new(vec![range(6), range(7)])).unwrap();
    let page = QueryResult::Page { rows: vec![(key(5), "row".into())], more: false };
    assert_eq!(results, [page, QueryResult::Unreadable(StoreFault::Corrupt)]);
}
