//! Runs, in which the traffic of chat messages crosses a link between nodes.
//!
//! A *run* is one shard message with many *items* of one kind, from any channels. The receiver handles the items in
//! order, each like the shard message that [`MsgRun::into_msgs`] returns for it.

use super::{Deliveries, Delivery, Push, PushAck, SendEvent, SendOutcome, ShardMsg, ShardResponse, SpareBoxes, Work};
use crate::limits;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ConnId, ConnRef, Epoch, ShardAddr, SlotId};
use wukong_proto::Text;

/// The number of items for which a new run has capacity.
const TYPICAL_ITEMS: usize = 16;

/// The kind of the items in a [`MsgRun`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunKind {
    /// `Work::ChannelSend`.
    Sends,
    /// `ShardResponse::Forwarded`.
    Outcomes,
    /// `Work::Push`.
    Pushes,
    /// `ShardResponse::PushAck`.
    PushAcks,
    /// `Work::Deliver`.
    Deliveries,
}

impl RunKind {
    /// Returns the kind of run that carries `msg`, or `None` if the message travels by itself.
    #[must_use]
    pub const fn of(msg: &ShardMsg) -> Option<Self> {
        match msg {
            ShardMsg::Work(Work::ChannelSend(_)) => Some(Self::Sends),
            ShardMsg::Response(ShardResponse::Forwarded { .. }) => Some(Self::Outcomes),
            ShardMsg::Work(Work::Push(_)) => Some(Self::Pushes),
            ShardMsg::Response(ShardResponse::PushAck(_)) => Some(Self::PushAcks),
            ShardMsg::Work(Work::Deliver { .. }) => Some(Self::Deliveries),
            _ => None,
        }
    }
}

/// Items of one kind for one shard of another node, oldest first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MsgRun {
    /// Forwarded SENDs.
    Sends(Vec<Box<SendEvent>>),
    /// The outcomes of forwarded SENDs, as (send window, attempt, position, outcome).
    Outcomes(Vec<(u64, u32, u64, SendOutcome)>),
    /// Pushes.
    Pushes(Vec<Push>),
    /// The acks of pushes.
    PushAcks(Vec<PushAck>),
    /// Deliveries to connections of the receiving shard.
    Deliveries {
        /// The delivered messages. Each appears once, for any number of connections.
        #[serde(with = "wukong_base::shared")]
        bodies: Deliveries,
        /// The items.
        targets: Vec<DeliveryTarget>,
    },
}

/// One delivery in [`MsgRun::Deliveries`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DeliveryTarget {
    /// The receiving connection.
    pub conn: ConnId,
    /// The index of the message in the run's `bodies`.
    pub body: usize,
    /// The slot of the connection's user.
    pub slot: SlotId,
    /// The epoch in which the sender leads `slot`.
    pub epoch: Epoch,
}

impl MsgRun {
    /// Creates a run without items.
    #[must_use]
    pub fn new(kind: RunKind) -> Self {
        match kind {
            RunKind::Sends => Self::Sends(Vec::with_capacity(TYPICAL_ITEMS)),
            RunKind::Outcomes => Self::Outcomes(Vec::with_capacity(TYPICAL_ITEMS)),
            RunKind::Pushes => Self::Pushes(Vec::with_capacity(TYPICAL_ITEMS)),
            RunKind::PushAcks => Self::PushAcks(Vec::with_capacity(TYPICAL_ITEMS)),
            RunKind::Deliveries => Self::Deliveries {
                bodies: Deliveries::with_capacity(TYPICAL_ITEMS),
                targets: Vec::with_capacity(TYPICAL_ITEMS),
            },
        }
    }

    /// Returns the number of items.
    #[must_use]
    pub fn item_count(&self) -> usize {
        match self {
            Self::Sends(sends) => sends.len(),
            Self::Outcomes(outcomes) => outcomes.len(),
            Self::Pushes(pushes) => pushes.len(),
            Self::PushAcks(acks) => acks.len(),
            Self::Deliveries { targets, .. } => targets.len(),
        }
    }

    /// Appends `msg` as an item. Returns the approximate number of bytes by which the run grows.
    ///
    /// # Panics
    /// Panics if `msg` belongs to another [`RunKind`].
    pub fn append(&mut self, msg: ShardMsg, spare: &mut SpareBoxes) -> usize {
        let mut bytes = limits::MSG_RUN_BYTES / limits::MSG_RUN_ITEMS_MAX;
        match (self, msg) {
            (Self::Sends(sends), ShardMsg::Work(Work::ChannelSend(send))) => {
                let texts = [&send.from_uid, &send.channel_id, &send.client_msg_no, &send.stream_no, &send.topic];
                bytes += send.size() + texts.into_iter().map(Text::len).sum::<usize>();
                sends.push(send);
            }
            (
                Self::Outcomes(outcomes),
                ShardMsg::Response(ShardResponse::Forwarded { window, attempt, position, outcome }),
            ) => {
                outcomes.push((window, attempt, position, outcome));
            }
            (Self::Pushes(pushes), ShardMsg::Work(Work::Push(push))) => {
                let uids = push.recipients.iter().flat_map(|entry| &*entry.uids).map(|uid| 1 + uid.len());
                bytes += push.deliveries.iter().map(|delivery| body_size(delivery)).chain(uids).sum::<usize>();
                pushes.push(spare.unbox_push(push));
            }
            (Self::PushAcks(acks), ShardMsg::Response(ShardResponse::PushAck(ack))) => {
                bytes += ack.offline.iter().map(|entry| size_of_val(entry) + entry.1.uid.len()).sum::<usize>();
                acks.push(spare.unbox_ack(ack));
            }
            (Self::Deliveries { bodies, targets }, ShardMsg::Work(Work::Deliver { conn, delivery, slot, epoch })) => {
                let body = bodies.iter().rposition(|other| Arc::ptr_eq(other, &delivery)).unwrap_or(bodies.len());
                if body == bodies.len() {
                    bytes += body_size(&delivery);
                    bodies.push(delivery);
                }
                targets.push(DeliveryTarget { conn: conn.id, body, slot, epoch });
            }
            _ => unreachable!("a shard message was appended to a run of another kind"),
        }
        bytes
    }

    /// Returns the items of a run for the shard `to` as separate shard messages.
    ///
    /// # Panics
    /// May panic if the run fails [`ShardMsg::is_valid`].
    #[must_use]
    pub fn into_msgs(self, to: ShardAddr) -> Vec<ShardMsg> {
        match self {
            Self::Sends(sends) => sends.into_iter().map(Work::ChannelSend).map(ShardMsg::Work).collect(),
            Self::Outcomes(outcomes) => outcomes
                .into_iter()
                .map(|(window, attempt, position, outcome)| ShardResponse::Forwarded {
                    window,
                    attempt,
                    position,
                    outcome,
                })
                .map(ShardMsg::Response)
                .collect(),
            Self::Pushes(pushes) => pushes.into_iter().map(|push| ShardMsg::Work(Work::Push(push.into()))).collect(),
            Self::PushAcks(acks) => {
                acks.into_iter().map(|ack| ShardMsg::Response(ShardResponse::PushAck(ack.into()))).collect()
            }
            Self::Deliveries { bodies, targets } => targets
                .into_iter()
                .map(|DeliveryTarget { conn, body, slot, epoch }| {
                    let conn = ConnRef { shard: to, id: conn };
                    let delivery = Arc::clone(&bodies[body]);
                    ShardMsg::Work(Work::Deliver { conn, delivery, slot, epoch })
                })
                .collect(),
        }
    }
}

/// Returns the approximate encoded size of `delivery` in bytes.
fn body_size(delivery: &Delivery) -> usize {
    let uids = delivery.audience().iter().chain(&delivery.hidden_from);
    // A RECV does not have this field, so `Delivery::size` omits it.
    let stream_no = delivery.subject().map_or(0, |record| record.stream_no.len());
    delivery.size() as usize + stream_no + uids.map(|uid| 1 + uid.len()).sum::<usize>()
}
