//! Keeps the order of a user's conversations from the first page of a list, so that later pages neither skip nor repeat
//! a conversation that moves. If the order is lost, a request that names it fails, and others use the current one.

use super::limits;
use crate::error::Refusal;
use crate::ids::ChannelKey;
use crate::map::BTreeMap;
use crate::store::record::payload_hash;
use crate::time::Instant;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The size of a saved order without its conversations, counted in conversations.
const ORDER_OVERHEAD: usize = 32;

/// The refusal of a later page whose order is no longer known.
pub(super) const ORDER_LOST: Refusal = Refusal::invalid("the page order has expired: start again with the first page");

/// A sort value for each conversation, by its [`channel_hash`].
pub(super) type PageOrder = BTreeMap<u64, u64>;

pub(super) fn channel_hash(channel: &ChannelKey) -> u64 {
    payload_hash(channel.id.as_bytes()) ^ u64::from(channel.kind)
}

/// Returns new offsets in which later conversations fill up the page at `skip`, of which only `remaining` are left.
/// Returns `None` if the page is full or the last one.
pub(super) fn refill_page(
    order: &PageOrder,
    skip: usize,
    size: usize,
    remaining: impl ExactSizeIterator<Item = u64>,
) -> Option<PageOrder> {
    let start = skip as u64;
    let end = (skip + size) as u64;
    let missing = size.saturating_sub(remaining.len()) as u64;
    if missing == 0 || order.values().all(|offset| *offset < end) {
        return None;
    }
    let others = order.iter().filter(|(_, offset)| !(start..end).contains(*offset));
    let moved = others.map(|(&channel, &offset)| (channel, if offset < start { offset } else { offset - missing }));
    Some(moved.chain(remaining.zip(start..end)).collect())
}

/// A route with pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PagedRoute {
    Sync,
    List,
}

#[derive(Clone, Debug)]
struct SavedOrder {
    expires_at: Instant,
    order: Arc<PageOrder>,
}

impl SavedOrder {
    fn size(&self) -> usize {
        ORDER_OVERHEAD + self.order.len()
    }
}

/// The saved orders of a shard's users.
#[derive(Clone, Debug, Default)]
pub struct PageOrders {
    /// The last part of a key is a hash of the request fields that all pages share, or the order in a cursor.
    saved: BTreeMap<(Text, PagedRoute, u64), SavedOrder>,
    /// The total size of `saved`.
    size: usize,
}

impl PageOrders {
    /// Returns an order and extends its lifetime, because a user can scroll for any time.
    pub(super) fn get(&mut self, now: Instant, uid: &Text, route: PagedRoute, query: u64) -> Option<Arc<PageOrder>> {
        let saved = self.saved.get_mut(&(uid.clone(), route, query))?;
        (now < saved.expires_at).then(|| {
            saved.expires_at = now + limits::PAGE_ORDER_LIFETIME;
            Arc::clone(&saved.order)
        })
    }

    pub(super) fn remove(&mut self, uid: &Text, route: PagedRoute, query: u64) {
        self.size -= self.saved.remove(&(uid.clone(), route, query)).map_or(0, |saved| saved.size());
    }

    /// Replaces the order of a request. Above the user's or the shard's limit, drops the oldest orders.
    pub(super) fn save(&mut self, now: Instant, uid: &Text, route: PagedRoute, query: u64, order: PageOrder) {
        self.remove(uid, route, query);
        let own = self.saved.range((uid.clone(), route, 0)..=(uid.clone(), route, u64::MAX));
        let mut own = Vec::from_iter(own.map(|(key, saved)| (saved.expires_at, key.2, saved.size())));
        own.sort_unstable();
        let mut user_size = order.len();
        for (_, older_query, size) in own.into_iter().rev() {
            user_size += size;
            if user_size > limits::USER_PAGE_ORDERS_SIZE_MAX {
                self.remove(uid, route, older_query);
            }
        }
        let saved = SavedOrder { expires_at: now + limits::PAGE_ORDER_LIFETIME, order: Arc::new(order) };
        self.size += saved.size();
        self.saved.insert((uid.detached(), route, query), saved);
        if self.size > limits::PAGE_ORDERS_SIZE_MAX {
            let mut age_steps = 0;
            // Free half of the space, so that this scan is rare.
            while self.size > limits::PAGE_ORDERS_SIZE_MAX / 2 {
                let kept_after = now + limits::PAGE_ORDER_LIFETIME / 32 * age_steps;
                self.saved.retain(|_, saved| saved.expires_at > kept_after);
                self.size = self.saved.values().map(SavedOrder::size).sum();
                age_steps += 1;
            }
        }
    }
}
