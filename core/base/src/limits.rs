//! Every limit of the core, with its unit and what happens beyond it (decisions A6).

use core::time::Duration;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// No complete CONNECT within this: closed.
pub const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(5);
/// CONNECT received but not answered within this more: closed without CONNACK.
pub const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// A client whose login was refused has this long to go by itself.
pub const REFUSED_CLOSE_DELAY: Duration = Duration::from_secs(5);
/// Connections of a shard whose login was refused and that are still there: beyond it the one that has been there longest is closed.
pub const REFUSED_CONNS_MAX: usize = 1_024;
/// No inbound byte for this long: closed, no frame.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// Time a kicked connection has to drain its DISCONNECT (semantics 3.4).
pub const KICK_CLOSE_DELAY: Duration = Duration::from_secs(2);
/// The same of who was banned: what they still have to say is not waited for.
pub const BAN_CLOSE_DELAY: Duration = Duration::ZERO;
/// The same after a master token was replaced (semantics 3.3.1).
pub const TOKEN_KICK_CLOSE_DELAY: Duration = Duration::from_secs(10);
/// A graceful stop finishes commits within this.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// Connections that are closed at the end of the grace have so long to take what is written to them.
pub const SHUTDOWN_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Channels that a stop brings to rest in one write.
pub const SHUTDOWN_FLUSH_BATCH: u32 = 4_096;
/// Time until those are looked at again that were still handing something on.
pub const SHUTDOWN_FLUSH_INTERVAL: Duration = Duration::from_millis(20);

/// Inbound bytes not yet decoded: beyond it the connection is closed.
pub const INBOUND_BYTES_MAX: usize = MIB + 64 * KIB;
/// Bytes of a frame or document before CONNACK left, and read at once until then: a longer one closes the connection.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 4 * KIB;
/// Bytes held while CONNECT is being answered: beyond it the connection is closed. What one read may bring behind a CONNECT fits.
pub const AUTH_BUFFER_BYTES_MAX: usize = 2 * UNAUTHENTICATED_BYTES_MAX;
/// Bytes waiting to be written: beyond it the connection is closed.
pub const OUTBOUND_BYTES_MAX: usize = 4 * MIB;
/// From so many on the connection is lagging: stored messages are noted instead, and read again for it when it has half of that left.
pub const OUTBOUND_LAGGING_BYTES: usize = 2 * MIB;
/// Bytes waiting to be written to all connections of a node: beyond it the one with most is closed.
pub const OUTPUT_BUFFER_TOTAL_MAX: usize = 256 * MIB;
/// Connections of a shard that are lagging: beyond it further ones are closed.
pub const LAGGING_CONNS_MAX: usize = 1_000;
/// Messages that a lagging connection may miss whose client has not made room for [`LAGGING_TIMEOUT`]: beyond it the connection is closed,
/// and the client syncs.
pub const MISSED_MESSAGES_MAX: usize = 1_024;
/// So many times as many may be missed by a client who reads, 24 bytes each. That is more than a crash has handed out again to somebody
/// who could read what came before it.
pub const MISSED_READING_FACTOR: usize = 16;
/// 2 MiB take so long at 100 KB/s.
pub const LAGGING_TIMEOUT: Duration = Duration::from_secs(10);
/// Messages that are read for it at once, if they have not more bytes than a quarter of what makes it lag.
pub const CATCH_UP_PAGE: usize = 64;
/// Such reads that fail in a row, one every [`READ_RETRY_INTERVAL`], because the channel is not served or the store cannot read it: then the
/// connection is closed.
pub const CATCH_UP_ATTEMPTS_MAX: u8 = 20;
/// Room kept for the next write batch.
pub const BATCH_RESERVE_MAX: usize = 256 * KIB;
/// Outbound frames are cut from chunks of this size.
pub const FRAME_CHUNK_BYTES: usize = 8 * KIB;
/// Plaintext payload on every entry path: beyond it SENDACK NotAllowSend. An encrypted RECV then fits a client's 1 MiB.
pub const PAYLOAD_MAX: usize = 700 * KIB;
/// Bytes of a channel id given by a client: beyond it SENDACK ChannelIDError.
pub const CHANNEL_ID_MAX: usize = 255;
/// Bytes of a uid: beyond it CONNACK AuthFail.
pub const UID_MAX: usize = 120;
/// Bytes of a client_msg_no: beyond it SENDACK NotAllowSend.
pub const CLIENT_MSG_NO_MAX: usize = 255;
/// Bytes of a token: beyond it CONNACK AuthFail, or an API refusal. Signed ones (JWT) of 2 KiB fit.
pub const TOKEN_MAX: usize = 2_560;
/// Bytes of a device id: beyond it CONNACK AuthFail.
pub const DEVICE_ID_MAX: usize = 1_024;
/// Bytes of the trail that are overwritten at once.
pub const TIMELINE_BLOCK_BYTES: usize = 64 * 1024;
/// Bytes of a text in the trail. Of valid ones only a device id can be longer.
pub const TIMELINE_TEXT_MAX: usize = 255;
/// The trail names who was offline among up to so many recipients; else one message to a large group would fill it.
pub const TIMELINE_OFFLINE_UIDS_MAX: usize = 100;

/// Messages a second of one user, all their connections together: beyond it they are read more slowly. Twice what a back end's account
/// needs that writes to everybody.
pub const USER_MESSAGES_PER_SECOND: u32 = 2_000;
/// Payload bytes a second of one user: the same.
pub const USER_BYTES_PER_SECOND: u64 = 8 * MIB as u64;
/// Channels a second whose first message is one user's: the same. Such a message costs several times as much as any other.
pub const USER_NEW_CHATS_PER_SECOND: u32 = 100;
/// A message to a group counts once more for every so many people who are there to get it, since that is what it costs.
pub const RECIPIENTS_PER_RATE_UNIT: u32 = 16;
/// PINGs a second of one connection: beyond it the connection is read more slowly. Clients send one a minute.
pub const PINGS_PER_SECOND: u32 = 100;
/// Seconds' worth of each that a user may use at once after a pause.
pub const USER_BURST_SECONDS: u32 = 5;
/// Users that are gone and whose use is not paid for by time yet: beyond it those are forgotten that owe least.
pub const RATE_LIMIT_OFFLINE_USERS_MAX: usize = 65_536;
/// A connection whose user is beyond their limits is not read for so long at once; then one message passes. What waits behind it, PINGs
/// too, waits no longer than clients bear.
pub const RATE_LIMIT_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A connection tells its user's authority what it sent when that is one in so many parts of what a second allows.
pub const RATE_REPORTS_PER_SECOND: u64 = 100;

/// Bytes of a shard's SENDs that wait for their sender's chain, and again of those kept for a repeat: beyond it SENDACK RateLimit.
pub const SENDS_BUFFERED_BYTES_MAX: usize = 128 * MIB;
/// A SEND that finds no credit of another node is kept while less than this is kept for its slot: beyond it SENDACK RateLimit.
pub const FORWARD_BURST_BYTES: usize = PENDING_ACK_BYTES_MAX;
/// A SEND that came back from a leader is not sent to the same one again before this.
pub const FORWARD_BACKOFF: Duration = Duration::from_millis(50);
/// So long a replaced leader that is still linked may say what became of SENDs: then their outcome is unknown.
pub const FORWARD_GRACE: Duration = Duration::from_millis(200);
/// So long an authority remembers that it did not take a SEND: by then its owner does not repeat it any more.
pub const SEND_GAP_TTL: Duration = Duration::from_secs(SEND_TIMEOUT.as_secs() + 1);
/// Rounds with such a gap that a shard notes in that time: beyond it only the first SEND of each round is taken.
pub const SEND_GAPS_MAX: usize = 262_144;
/// Messages whose connections a shard of a cluster remembers: an older one that a new leader hands on may reach its origin.
pub const ORIGINS_MAX: usize = 65_536;
/// Events waiting per channel: beyond it SENDACK RateLimit.
pub const CHANNEL_QUEUE_MAX: usize = 1_000;
/// Pushes on their way to the push queues of one shard: beyond it the channel's distribution waits.
pub const PUSHES_MAX: usize = 4_096;
/// Push queues of a shard.
pub const PUSH_QUEUES: usize = 64;
/// Events a drain takes from one queue before the next queue runs.
pub const DRAIN_EVENTS_MAX: usize = 100;
/// Events one `handle` runs before it returns to the shell.
pub const TURN_EVENTS_MAX: usize = 256;
/// Machines waiting to run, and mail to itself: beyond it the shard takes no new work until it caught up.
pub const RUN_QUEUE_THRESHOLD: usize = 65_536;
/// Committed entries that wait for their recipients' push queues: beyond it the channel refuses SENDs with RateLimit.
pub const OUTGOING_ENTRIES_MAX: usize = 4_096;
/// Messages of one push.
pub const PUSH_ENTRIES_MAX: usize = 64;
/// Pushes of a channel in a cluster that some slot has not accepted, where like ones in a row count as one: beyond it new ones wait.
pub const PENDING_PUSHES_MAX: usize = 16_384;
/// The same of their messages in memory.
pub const PENDING_PUSH_BYTES_MAX: usize = 8 * MIB;
/// The same of the users who were absent for them.
pub const PENDING_OFFLINE_UIDS_MAX: usize = 1 << 20;
/// Beyond these bytes of such pushes, stored messages are left to the log at once.
pub const PENDING_PUSH_EVICT_BYTES: usize = MIB;
/// Otherwise after this time. Where new pushes wait, messages that are not stored are given up then.
pub const PENDING_PUSH_MEMORY_TTL: Duration = Duration::from_millis(700);
/// Messages of a range of the log whose connection is remembered: later ones may come back to it.
pub const PENDING_ORIGINS_MAX: usize = 16_384;
/// How often a channel is looked at while a slot lacks a push.
pub const PENDING_PUSH_TICK: Duration = Duration::from_millis(100);
/// How long a message that is not stored waits for a slot that takes nothing.
pub const TRANSIENT_PUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the receipts of a slot's former leader are waited for.
pub const PUSH_ACK_GRACE: Duration = Duration::from_millis(200);
/// How often a user authority asks owners and voters about its pushes. What is younger than this is pushed again after a failover.
pub const PUSH_ACCEPT_INTERVAL: Duration = Duration::from_millis(25);
/// While more pushes than this are not accepted, they are looked at once in a round, and not after each answer.
pub const PUSH_ACCEPT_EAGER_MAX: usize = 2_048;
/// A push of more bytes goes to a far owner message by message, and not reader by reader.
pub const PUSH_BY_RECIPIENT_BYTES_MAX: usize = 64 * KIB;
/// Pushes that wait for a roll call at one shard: beyond it they keep their credit.
pub const RESYNC_PUSH_BYTES_MAX: usize = 32 * MIB;
/// Pushes that wait for one shard of another node: beyond it they take of the reserve, or their connections are closed.
pub const OWNER_QUEUE_BYTES: usize = 64 * MIB;
/// Room beyond that, so that a flood in one channel does not cost the readers of the others their connections.
pub const OWNER_RESERVE_BYTES: usize = 32 * MIB;
/// A channel that has so much of it gets no more.
pub const OWNER_RESERVE_CHANNEL_BYTES: usize = 256 * KIB;
/// Commands without a channel that have not left a shard, with their recipients: beyond it RateLimit.
pub const UNPUSHED_BYTES_MAX: usize = 32 * MIB;
/// Senders of a channel whose rights are remembered: beyond it all are forgotten, and read again as they come.
pub const SENDER_CACHE_MAX: usize = 4_096;
/// Members of a channel that are kept in memory, and read at once: more are read page by page for every push.
pub const MEMBERS_PAGE: u32 = 512;
/// Hash buckets of people whose lists changed: two in one bucket only cost a question.
pub const CONTACT_CACHE_VERSION_BUCKETS: usize = 1_024;
/// What is remembered of a node's slots holds so long after the sending of a question that it answered (semantics 4.6.9).
pub const LEASE_DURATION: Duration = Duration::from_secs(1);
/// A lease that is used is asked for again after this.
pub const LEASE_RENEW_INTERVAL: Duration = Duration::from_millis(250);
/// So long after it was granted a lease is out, also by a clock that is slower.
pub const LEASE_EXPIRY: Duration = Duration::from_millis(1_050);
/// A leader grants none when no beat that it sent within this time was echoed by a majority.
pub const LEASE_QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// So long after a slot's election, all leases of its former leaders are out.
pub const LEASE_EXPIRY_AFTER_ELECTION: Duration = Duration::from_millis(3_500);
/// Channels that one user opens at once at a shard, by their first message; others of theirs wait.
pub const CHANNEL_OPENS_PER_USER: usize = 32;
/// Parked loads per channel: beyond it the queue waits.
pub const PARKED_LOADS_MAX: usize = 16;

/// Entries of one append group.
pub const APPEND_ENTRIES_MAX: usize = 1_024;
/// Bytes of one append group, or one entry.
pub const APPEND_BYTES_MAX: usize = MIB;
/// What an entry takes beside its payload, as it is counted before it is written.
pub const ENTRY_OVERHEAD: usize = 256;
/// Bytes that wait for the disk, of all shards of a node: a shard with more than its part refuses what would write, SENDs with RateLimit.
/// What was taken before may still become twice as much. The storage ends the process at four times this.
pub const WRITE_QUEUE_BYTES_MAX: usize = 256 * MIB;
/// What all shards together write after space has run low, before they take no more entries of channels from other nodes.
pub const LOW_SPACE_ENTRIES_BYTES: u64 = 32 * MIB as u64;
/// What each write takes beside its rows, as it is counted there.
pub const WRITE_OVERHEAD: usize = KIB;
/// Uncommitted bytes a group keeps in memory: beyond it proposals are refused.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 * MIB;
/// Committed entries that the leader of a slot keeps for its followers; older ones are read from disk.
pub const SLOT_TAIL_BYTES: usize = MIB;
/// The same for the leader of a channel.
pub const CHANNEL_TAIL_BYTES: usize = 64 * KIB;
/// Epochs that the log of one group may show. Each costs an election; a group with more stops.
pub const EPOCH_MARKERS_MAX: u32 = 65_536;
/// Bytes of their rows.
pub const EPOCH_MARKERS_BYTES_MAX: u32 = 4 * MIB as u32;
/// Entries of a channel's log that are read at once.
pub const LOG_PAGE: u32 = 1_024;
/// Entries of a slot's log that are read at once when it begins.
pub const SLOT_LOG_PAGE: u32 = 1_000;
/// Channels that may owe something, and are read at once when a slot begins to be led.
pub const DIRTY_PAGE: u32 = 256;
/// In a cluster, a node activates so many of them at a time, unless somebody wants them sooner.
pub const DIRTY_ACTIVATION_BATCH: usize = 40;
/// Time before each such batch: 2,000 channels a second.
pub const DIRTY_ACTIVATION_INTERVAL: Duration = Duration::from_millis(20);
/// Bytes of entries, or one entry, that are offered to a follower that has taken nothing for long.
pub const PROBE_BYTES: usize = 4 * KIB;
/// Logs of channels that a shard reads at once for followers that lag, up to a MiB of each.
pub const LOG_READS_MAX: u32 = 16;
/// Channels that a shard leads, and that hear at once that a node is back.
pub const PEER_UP_PAGE: u32 = 256;
/// Time before the next of these pages: 12,800 channels a second.
pub const PEER_UP_PAGE_INTERVAL: Duration = Duration::from_millis(20);
/// Voters of a slot and of its channels, if there are as many nodes.
pub const REPLICAS: usize = 3;
/// Voters of the cluster's slot. Further nodes are its learners.
pub const CLUSTER_VOTERS_MAX: usize = 5;
/// Followers whose link to their leader broke stand one after the other, so far apart.
pub const ELECTION_STAGGER: Duration = Duration::from_millis(50);
/// After its start a slot's preferred node stands this soon, which is before any other that started with it.
pub const PREFERRED_ELECTION_DELAY: Duration = Duration::from_millis(750);
/// A follower that was not heard for so long is not fit to be given a slot.
pub const SUCCESSOR_CONTACT_TIMEOUT: Duration = Duration::from_millis(500);
/// A slot that is given away waits so long for its calls, as long for its SENDs, and as long for other questions.
pub const TRANSFER_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Then its next leader has so long to serve.
pub const TRANSFER_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How often it is looked at meanwhile.
pub const TRANSFER_TICK: Duration = Duration::from_millis(10);
/// The part of `SHUTDOWN_GRACE` in which slots are given away and clients stay.
pub const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// A slot goes back to its preferred node when that has been linked and has kept up for so long.
pub const BALANCE_DELAY: Duration = Duration::from_secs(5);
/// How often that is looked at, while a slot is to go back.
pub const BALANCE_TICK: Duration = Duration::from_millis(250);
/// Pause after a transfer that failed.
pub const BALANCE_BACKOFF: Duration = Duration::from_secs(30);
/// Slots of a shard that go back at a time.
pub const BALANCE_CONCURRENCY: usize = 2;
/// Messages of an active channel that the node may lack then.
pub const BALANCE_LAG_MAX: u64 = 1_024;
/// Time between two comparisons of a slot's settled channels with those of another member (cluster-and-raft 4.19).
pub const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(3_600);
/// The same after a process, a link or a leader is new, and up to twice that: by then channels that were active have settled again.
pub const ANTI_ENTROPY_INITIAL_DELAY: Duration = Duration::from_secs(30);
/// Nodes with which a cluster may be founded.
pub const BOOTSTRAP_NODES_MAX: usize = 7;
/// A founder gives away the place of a node that it has not heard for so long.
pub const BOOTSTRAP_NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Digests of a slot.
pub const ANTI_ENTROPY_BUCKETS: usize = 1_024;
/// Head rows read at once.
pub const ANTI_ENTROPY_PAGE: u32 = 128;
/// Time between two such reads: 25,000 channels a second at most.
pub const ANTI_ENTROPY_PAGE_INTERVAL: Duration = Duration::from_millis(5);
/// Rows of one answer, to which one page more may come.
pub const ANTI_ENTROPY_RESPONSE_ROWS: usize = 256;
/// Questions that wait at a member: beyond it they are dropped.
pub const ANTI_ENTROPY_REQUESTS_MAX: usize = 64;
/// A member that has not answered within this is left for the next time.
pub const ANTI_ENTROPY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time that each channel takes that is woken: 500 a second.
pub const ANTI_ENTROPY_WAKE_INTERVAL: Duration = Duration::from_millis(2);
/// Rows of a deleted log that go at once: between two such steps others read and write.
pub const PURGE_ROWS: u32 = 256;
/// Messages that one step of a deletion looks at, and rows that it reads at once.
pub const DELETE_PAGE: usize = 1_024;
/// Runs of deleted messages in one log, beside that at its beginning: beyond it a deletion is refused. They are one row, of some 300 KiB then.
pub const DELETED_RANGES_MAX: usize = 100_000;
/// What waits for a replica that is being loaded: more is lost, and repeated by its sender.
pub const EARLY_INPUTS_MAX: usize = 16;
/// Entries between two head rows of a channel: bounds what activation reads.
pub const HEAD_INTERVAL_ENTRIES: u64 = 256;

/// Absolute deadline of a SEND at its owner; then SENDACK SystemError.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Payload bytes of such SENDs: beyond it reading pauses.
pub const PENDING_ACK_BYTES_MAX: usize = 4 * MIB;
/// SENDs of one connection without SENDACK: beyond it reading pauses.
pub const PENDING_ACKS_MAX: usize = 512;
/// Deadline of an API call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// API calls in flight per shard: beyond it Busy.
pub const CALLS_MAX: usize = 4_096;
/// Deadline of a question to the leader of a slot, with all its attempts. A call that is forwarded is one.
pub const LEADER_REQUEST_TIMEOUT: Duration = CALL_TIMEOUT;
/// Such questions that a shard keeps, and that it has taken as a leader: beyond it Busy.
pub const LEADER_REQUESTS_MAX: usize = 131_072;
/// Those of one queue that are sent and not answered: the others wait at the asker.
pub const LEADER_REQUESTS_IN_FLIGHT_MAX: usize = 1_024;
/// Refusals that name another leader which a question follows: after one more it is Busy.
pub const LEADER_REDIRECTS_MAX: u32 = 2;
/// How long a former leader that is still linked may say what became of writes. Later ones wait for that, so that they keep their order.
pub const LEADER_REQUEST_GRACE: Duration = Duration::from_millis(250);
/// Loads in flight per shard: beyond it they wait in the core.
pub const LOADS_MAX: usize = 256;
/// Points of one load.
pub const LOAD_KEYS_MAX: usize = 4_096;

/// Work mail in flight to one shard: beyond it new work waits at its producer.
pub const SHARD_MSG_CREDIT: usize = 8_192;

/// Payload bytes of RECVs without RECVACK per connection: beyond it they are sent untracked.
pub const UNACKED_BYTES_MAX: usize = 4 * MIB;
/// The same of all connections of a shard: beyond it a connection keeps no more than an equal part of this.
pub const UNACKED_TOTAL_BYTES_MAX: usize = 128 * MIB;
/// RECVs without RECVACK per connection: beyond it they are sent untracked (semantics 5.7.4).
pub const UNACKED_MAX: usize = 1_024;
/// From writing a RECV to writing it again: the minute of semantics 5.7.1, and what the way to the socket may take when a shard is busy,
/// so that no client sees two within the minute.
pub const RECV_RETRY_INTERVAL: Duration = Duration::from_secs(65);
/// Time until further RECVs are repeated, when many were.
pub const RECV_RETRY_BATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Repetitions of a RECV.
pub const RECV_RETRIES_MAX: u8 = 5;

/// Connections per uid: beyond it the oldest slave connection is closed.
pub const CONNS_PER_UID: usize = 64;
/// Connections per shard.
pub const CONNS_MAX: usize = 1_000_000;
/// Connections of a shard that have not authenticated: beyond it the one that has waited longest is closed.
pub const UNAUTHENTICATED_MAX: usize = 20_000;
/// Connections that one address may open per second at a node, and at once; beyond it they are closed. Generous: thousands of
/// people may share the address of their provider or of a proxy.
pub const ADDRESS_CONNECTS_PER_SECOND: u32 = 10_000;
pub const ADDRESS_CONNECT_BURST: u32 = 20_000;
/// Connections of one address that have not authenticated, at a node: beyond it the one that has waited longest is closed.
pub const ADDRESS_UNAUTHENTICATED_MAX: u32 = 10_000;
/// Logins of a shard whose rows are being read: beyond it the connection is closed, and the client comes back.
pub const LOGINS_MAX: usize = 16_384;
/// Connections in one mail of a roll call.
pub const PRESENCE_RESYNC_PAGE: usize = 512;
/// A slot's new leader waits so long for the roll calls of linked nodes: then it goes on without them.
pub const PRESENCE_RESYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// A roll that its slot did not take is proposed again after this.
pub const PRESENCE_WATERMARKS_BACKOFF: Duration = Duration::from_millis(100);
/// Connections are closed when their node has reached no majority, or no leader of their user's slot, for so long.
pub const PARTITION_TIMEOUT: Duration = Duration::from_secs(5);
/// These closes are spread over this time, so that other nodes do not get all logins at once.
pub const PARTITION_CLOSE_JITTER: Duration = Duration::from_secs(2);
/// Wrong logins of one address are answered at once as long as they come no faster than this, at a node.
pub const FAILED_LOGIN_INTERVAL: Duration = Duration::from_secs(1);
/// So far they may lie ahead of that pace: ten at once are fine. Those beyond wait for their answer.
pub const FAILED_LOGIN_BURST_WINDOW: Duration = Duration::from_secs(9);
/// The longest such wait. Clients give up after 5 s.
pub const FAILED_LOGIN_DELAY_MAX: Duration = Duration::from_secs(4);
/// Addresses that a shard knows. Those that nothing has to be known of are forgotten as others come; beyond this, new ones are not
/// counted by address.
pub const ADDRESSES_MAX: usize = 65_536;

/// Time after which a channel asks again for its participants' membership rows.
pub const MEMBERSHIP_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How far the head row's `distributed` may lag in time.
pub const HEAD_FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// A channel leader idle this long settles (cluster-and-raft 4.19).
pub const QUIESCE_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A settled channel idle this long leaves memory.
pub const EVICT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Channels whose head rows one mail asks another voter for.
pub const HEAD_REQUEST_CHANNELS_MAX: usize = LOAD_KEYS_MAX / 2;
/// Such mails whose rows a shard reads at once: beyond it none of their channels counts as settled.
pub const HEAD_REQUESTS_MAX: usize = 4_096;
/// A quiet read waits so long for them; then its channel is activated.
pub const HEAD_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Channels that are looked at for one that may leave, when there are as many as there may be.
pub const EVICT_SCAN_MAX: usize = 64;
/// Channels in memory per shard: beyond it idle settled ones are evicted first, then new ones are refused as Busy.
pub const CHANNELS_MAX: usize = 200_000;
/// Users in memory without a connection are dropped at once; with one they stay.
pub const DEDUP_BYTES_MAX: usize = 64 * MIB;

/// Less than this between steady time and the time of day is how they are rounded; more is kept with a message.
pub const CLOCK_ROUNDING_MS: u64 = 10;
/// A channel's timestamps wait for a clock that is so far behind its last message. Beyond it a clock was wrong, and they go back.
pub const CLOCK_SKEW_MAX_MS: u64 = 5 * 60 * 1_000;
/// Length of a reserved block of message ids (semantics 4.9.1).
pub const ID_BLOCK_MS: u64 = 1_000;
/// A follower of a slot that its leader does not hear for so long stands still, though its link be open (cluster-and-raft 4.20): what
/// it leads gets another leader.
pub const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Entries a slot keeps in its log behind the applied one (cluster-and-raft 4.15).
pub const SLOT_LOG_SUFFIX: u64 = 10_000;
/// Bytes that a slot reads at once when it begins, of its log or of its dirty channels: the rest comes with the next page.
pub const SLOT_PAGE_BYTES: u32 = MIB as u32;
/// Entries that a slot keeps for members that lack them: who lacks more begins at a snapshot.
pub const SLOT_LOG_MAX: u64 = 50_000;
/// So many times as much is kept for a member that was sent a snapshot, until it has caught up.
pub const SNAPSHOT_CATCH_UP_FACTOR: u64 = 20;
/// Bytes of a snapshot's chunk, unless it is one row.
pub const SNAPSHOT_CHUNK_BYTES: usize = MIB / 2;
/// Rows of a chunk.
pub const SNAPSHOT_CHUNK_ROWS: u32 = 4_096;
/// Snapshots that a shard sends at once; other followers wait.
pub const SNAPSHOTS_OUT_MAX: usize = 2;
/// A snapshot that nobody asks for is given up after this, and another follower may have one.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Rows that were overwritten while a snapshot of them is sent. More: it is given up, and the follower begins another one.
pub const SNAPSHOT_PREIMAGE_BYTES_MAX: usize = 16 * MIB;
/// Rounds of confirmation that a slot has under way: later reads gather for the next one.
pub const CONFIRM_ROUNDS_MAX: usize = 4;
/// Keys one slot command may read.
pub const READ_SET_MAX: usize = 4_096;
/// A read of a slot that the store could not answer is tried again after this.
pub const READ_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Clean rows a slot overlay keeps.
pub const OVERLAY_ROWS_MAX: usize = 4_096;
/// Bytes of a row that it keeps although nothing needs it.
pub const OVERLAY_ROW_BYTES_MAX: usize = KIB;

/// Ids, types and keys of message events, in bytes: beyond it Invalid.
pub const EVENT_NAME_MAX: usize = 255;
/// The payload of one, as JSON text: beyond it Invalid.
pub const EVENT_PAYLOAD_MAX: usize = 256 * KIB;
/// The error text of one: beyond it Invalid.
pub const EVENT_ERROR_MAX: usize = KIB;
/// What the lanes of a message add up to, stored or in memory: beyond it an event is refused.
pub const EVENT_SNAPSHOT_BYTES_MAX: usize = 512 * KIB;
/// Lanes of a message, that of its end aside: an event that would begin another one is refused.
pub const EVENT_LANES_MAX: usize = 64;
/// Events of a message that are known when they are repeated (semantics 7.4.3).
pub const EVENT_IDS_MAX: usize = 256;
/// The same of deltas, which are in memory only, for each lane.
pub const DELTA_IDS_MAX: usize = 64;
/// Messages of a shard with text in memory: beyond it deltas that would begin another one are refused (semantics 7.3.2).
pub const STREAMS_MAX: usize = 50_000;
/// Bytes of that text: beyond it deltas are refused.
pub const STREAM_BYTES_MAX: usize = 64 * MIB;
/// Text that nothing was added to for so long goes; who adds to it later, or ends it, is told to send it again.
pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Time between two looks for such text.
pub const STREAM_SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Events that wait behind one of the same message that is being stored: beyond it Busy.
pub const STREAM_QUEUE_MAX: usize = 256;
/// Messages whose events are read at once for a sync; others of the same answer follow.
pub const EVENT_ROWS_PAGE: usize = 64;
/// Rows of `/message/eventsync` when the caller gives no limit, and at most.
pub const EVENTS_DEFAULT: u32 = 200;
pub const EVENTS_MAX: u32 = 2_000;

/// Messages of one sync answer.
pub const SYNC_MESSAGES_MAX: i64 = 10_000;
/// The same when the caller gives none.
pub const SYNC_MESSAGES_DEFAULT: i64 = 100;
/// Bytes of one sync answer: the page ends earlier, with more = 1.
pub const SYNC_BYTES_MAX: u32 = 16 * 1024 * 1024;
/// Messages named by one call that are read at once; the others follow while the answer has room.
pub const FIND_PAGE: usize = 32;
/// Messages whose lifetime is over are passed over in pages of so many bytes.
pub const SCAN_PAGE_BYTES: u32 = MIB as u32;
/// Messages per conversation of one answer.
pub const CONVERSATION_MESSAGES_MAX: i64 = 1_000;
/// Bytes of all messages of a list of conversations: each has its part for its older ones, and its newest comes in any case.
pub const CONVERSATION_BYTES_MAX: usize = 32 * MIB;
/// The same of the newest ones alone: beyond it the conversations with the newest messages come, or the call is refused if it named them.
pub const CONVERSATION_NEWEST_BYTES: usize = 64 * MIB;
/// Uids of one change of a channel's list: beyond it the call is refused; changes may follow each other.
pub const LIST_CHANGE_MAX: usize = 100_000;
/// Uids of one slot command.
pub const COMMAND_UIDS_MAX: usize = 1_000;
/// Changes of lists whose membership rows are being recorded, per shard; others wait on disk.
pub const OUTBOX_IN_FLIGHT_MAX: usize = 64;
/// Such changes read at once when a slot begins to be led.
pub const OUTBOX_PAGE: u32 = 256;
pub const OUTBOX_PAGE_BYTES: u32 = 8 * MIB as u32;
/// Rows that a slot refused to record are asked for again within this.
pub const OUTBOX_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Rows of a list that came to its end, and go at once: between two such steps others read and write.
pub const SWEEP_ROWS: u32 = 256;
/// A call waits so long for membership rows; they follow in any case.
pub const OUTBOX_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Uids of one page of a list that is read by a call.
pub const LIST_PAGE_MAX: u32 = 10_000;
/// Channels of a user that are searched at once.
pub const READABLE_CHANNELS_MAX: usize = 100_000;
/// System accounts: beyond it Invalid.
pub const SYSTEM_UIDS_MAX: usize = 10_000;
/// Uids of one question who is online.
pub const ONLINE_UIDS_MAX: usize = 10_000;
/// Messages of different senders under one client_msg_no that are looked at.
pub const SAME_CLIENT_MSG_NO_MAX: u32 = 16;
/// Messages named by one call.
pub const FIND_MESSAGES_MAX: usize = 1_000;
/// Users for whom one message of a channel is: beyond it Invalid. Each is a row of the index.
pub const AUDIENCE_MAX: usize = 1_000;
/// Such rows that are read at once, and bytes in which so many have room whatever the uid.
pub const AUDIENCE_PAGE: u32 = 1_024;
pub const AUDIENCE_PAGE_BYTES: u32 = AUDIENCE_PAGE * (UID_MAX as u32 + 32);
/// Hidden messages in a row that are read along with those around them; more are skipped by another load.
pub const HIDDEN_READ_MAX: u32 = 16;
/// Users of one batch of messages.
pub const SEND_BATCH_MAX: usize = 1_000;
/// Messages that one call imports: half of what a channel queues.
pub const IMPORT_MESSAGES_MAX: usize = 500;
/// Their payloads together.
pub const IMPORT_BYTES_MAX: usize = 4 * MIB;
/// How far the clock of the server that they come from may be ahead.
pub const IMPORT_CLOCK_SKEW_MAX_MS: u64 = 5_000;
/// Messages per channel of /conversation/syncByChannels when the caller gives none.
pub const SYNC_BY_CHANNELS_MESSAGES_DEFAULT: i64 = 15;
/// Commands of one /message/sync when the caller gives no limit, and at most.
pub const COMMANDS_DEFAULT: u32 = 200;
pub const COMMANDS_MAX: u32 = 10_000;
/// Channels of which one /message/sync hands out commands: those of the others are handed out again after the acknowledgement.
pub const COMMAND_SYNC_CHANNELS_MAX: usize = 4_000;
/// Conversations of one answer: of more, those with the newest messages.
pub const CONVERSATIONS_MAX: u32 = 10_000;
/// Conversations that pages may come after: beyond it they are empty.
pub const CONVERSATIONS_PAGED_MAX: usize = 100_000;
/// Rows of a user, or system accounts, that are read at once; further pages follow.
pub const ROWS_PAGE: u32 = 2_048;
/// Channels that a call reads at once: others of its channels wait.
pub const CALL_READS_MAX: usize = 256;
/// The same while it knows nothing of how much a channel brings.
pub const CALL_READS_INITIAL: usize = 16;
/// Bytes that its reads may bring at once, if none brings more than the largest so far.
pub const CALL_READS_BYTES: usize = 16 * MIB;
/// Bytes of commands that are read of one channel at once.
pub const COMMAND_READ_BYTES: u32 = MIB as u32;

/// Largest RECV: setting, seven texts' lengths, ids, and the base64 of the padded ciphertext.
pub const RECV_OVERHEAD_MAX: usize = 64 * KIB;

/// Bytes under way to one shard of a peer, per class (cluster-and-raft 4.21). They bound what a receiver that lags has to keep.
/// Control never fills it: idle groups use some 100 bytes a beat, a fence of 10,000 channels 1 MiB.
pub const LINK_CONTROL_WINDOW: usize = 4 * MIB;
/// Two frames, so that one is on the wire while the other is handled: 800 MB/s at 10 ms there and back.
pub const LINK_DATA_WINDOW: usize = 8 * MIB;
/// Snapshots may be slow: one item is under way while the next is read.
pub const LINK_BULK_WINDOW: usize = 2 * MIB;
/// Bytes waiting for credit, estimated. Control beyond it: the link is broken and reset. There is room for a word from every channel of a
/// shard, because what they all say at once they would say again on the next link.
pub const LINK_CONTROL_QUEUE_MAX: usize = CHANNELS_MAX * 256;
/// The same for Data: the oldest are dropped. Its producers have one answer under way per group and follower.
pub const LINK_DATA_QUEUE_MAX: usize = 16 * MIB;
/// From so much data that waits for credit on, groups give that peer nothing more; below half of it they go on (4.21).
pub const LINK_DATA_PAUSE_BYTES: usize = 4 * MIB;
/// The same for Bulk: the oldest are dropped.
pub const LINK_BULK_QUEUE_MAX: usize = 4 * MIB;
/// No item is added to a frame that is longer.
pub const LINK_FRAME_BYTES: usize = 4 * MIB;
/// One item, encoded: beyond it dropped. A fetch (1 MiB, or one entry) and its header fit, a snapshot's chunk must.
pub const LINK_ITEM_MAX: usize = 3 * MIB / 2;
/// Control credit that the packed beats and fetches of one step may need: below it they wait.
pub const LINK_PACK_BYTES: usize = 256 * KIB;
/// Nothing was credited for this long although something waits: the link is broken and reset.
pub const LINK_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a channel's id in a peer's message: beyond it the frame is refused.
pub const LINK_CHANNEL_ID_MAX: usize = 512;
/// Bytes of mail without a receipt, from all shards of a node to all shards of a peer. Each pair of shards has an equal share.
pub const SHARD_LINK_WINDOW: usize = 16 * MIB;
/// Bytes of mail in one frame: what is longer travels in parts.
pub const SHARD_LINK_FRAGMENT_BYTES: usize = MIB;
/// Bytes of one class of a shard's work that wait for a peer's window. Each shard there has an equal share; beyond it it has no credit.
pub const SHARD_LINK_WORK_BYTES: usize = 16 * MIB;
/// A question to a leader, or its answer, is refused if more than this would then wait for a peer.
pub const SHARD_LINK_REQUEST_BYTES: usize = 112 * MIB;
/// One of at most this length never is: it may say what became of a write.
pub const SHARD_MSG_SMALL_BYTES: usize = KIB;
/// Bytes of all mail of a shard that wait for a peer, and of a peer's parts that wait for their last: beyond it the link is reset.
pub const SHARD_LINK_QUEUE_MAX: usize = 256 * MIB;
/// Mail was sent, and no receipt came for this long: the link is reset.
pub const SHARD_LINK_STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A receipt waits this long for mail that it can ride with.
pub const SHARD_LINK_ACK_DELAY: Duration = Duration::from_millis(200);
/// Credit for far work does the same for this long.
pub const SHARD_LINK_CREDIT_DELAY: Duration = Duration::from_millis(20);
/// A process whose link was reset counts as running for this long without a new one.
pub const LINK_RESET_GRACE: Duration = Duration::from_secs(1);
/// A delivery is not written again if it is one of the last so many of its bundle.
pub const SHARD_LINK_DEDUP_WINDOW: usize = 4 * PUSH_ENTRIES_MAX;
/// Enums within enums in a peer's mail: beyond it the link is reset.
pub const SHARD_MSG_DEPTH_MAX: usize = 32;
/// The same of the bytes of a uid or another name that becomes part of a row. The edges allow far less.
pub const SHARD_MSG_NAME_MAX: usize = 4 * KIB;
/// The same of the credit that one mail gives back.
pub const SHARD_MSG_CREDIT_RETURN_MAX: usize = 128 * SHARD_MSG_CREDIT;

/// Items of one call to a receiver that takes several, unless the operator says otherwise (docs/guide/hooks.md); the same for the next five.
pub const HOOK_BATCH: u32 = 100;
/// Calls of one shard that are under way to a receiver that takes one item at a time.
pub const HOOK_CONCURRENCY: u32 = 16;
/// A call without an answer has failed after this.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// Pauses after failures grow up to this.
pub const HOOK_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// What fails when it is older than this becomes a dead letter.
pub const HOOK_RETRY_AGE_MAX: Duration = Duration::from_secs(86_400);
/// Stored messages gather for so long when others were told of just before; operators may choose up to `HEAD_FLUSH_INTERVAL`.
pub const HOOK_BATCH_DELAY: Duration = Duration::from_millis(500);
/// A shard with n times so many channels that gather, and n times so many messages a second, gathers n times as long, up to the third.
pub const HOOK_BATCH_SCALE_CHANNELS: usize = 100;
pub const HOOK_BATCH_SCALE_RATE: usize = 1_000;
pub const HOOK_BATCH_SCALE_MAX: usize = 5;
/// In such a round the channels that record together have about so many messages: fewer make calls that are half empty.
pub const HOOK_BATCH_SLICE_MESSAGES: usize = 256;
/// What has no time to lose gathers for so long: who is offline, what was accepted, a call that is not full.
pub const HOOK_LINGER: Duration = Duration::from_millis(5);
/// After a call of at least `HOOK_BATCH` stored messages, one of fewer waits for so long. A full call mostly ends in the middle
/// of a channel's messages, whose rest would make a call of its own; and a call costs as much as a hundred messages in it.
pub const HOOK_PARTIAL_BATCH_DELAY: Duration = Duration::from_millis(50);
/// Connections that came and went gather for so long.
pub const STATUS_BATCH_DELAY: Duration = Duration::from_millis(100);
/// The pause after the first failure; each further one doubles it.
pub const HOOK_BACKOFF_MIN: Duration = Duration::from_millis(25);
/// An item that failed alone waits for so long, and twice as long after each strike.
pub const HOOK_POISON_BACKOFF: Duration = Duration::from_millis(250);
/// Failures alone, each after the receiver accepted something else, that make a dead letter.
pub const HOOK_POISON_FAILURES_MAX: u8 = 5;
/// A process tries for so long before it believes that a horizon is over: the receiver may be starting, too.
pub const HOOK_STARTUP_GRACE: Duration = Duration::from_secs(600);
/// Other shards hear at most this often that a receiver accepts.
pub const HOOK_HEALTHY_REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes of the items of one call, which has one at least. As JSON they stay below the 4 MiB that servers of gRPC take.
pub const HOOK_CALL_BYTES: usize = MIB;
/// Reads for one feed that are under way at a shard, and the bytes of one.
pub const HOOK_READS_MAX: usize = 64;
pub const HOOK_READ_BYTES: u32 = 256 * KIB as u32;
/// Bytes of a feed's items in memory from which on no more are read.
pub const HOOK_ITEMS_BYTES: usize = 8 * MIB;
/// Debts of one feed in the memory of a shard, where each `HOOK_TASK_UNIT_BYTES` of a row count as one more; others wait on disk.
pub const HOOK_TASKS_MAX: usize = 32_768;
pub const HOOK_TASK_UNIT_BYTES: usize = 256;
/// Rows of hooks that are read at once, or changed by one command; and their bytes, beyond one row.
pub const HOOK_ROWS: usize = 512;
pub const HOOK_ROWS_BYTES: usize = 512 * KIB;
/// Channels that record their debts in one turn, unless that would take more than half of `HOOK_BATCH_DELAY` for all.
pub const HOOK_CHANNELS_PER_TURN: usize = 32;
/// The newest rows of its logs that a shard with feeds keeps in memory, and their bytes.
pub const RECENT_CACHE_ROWS: usize = 131_072;
pub const RECENT_CACHE_BYTES: usize = 32 * MIB;
/// Recipients that one `msg.offline` names.
pub const OFFLINE_RECIPIENTS_MAX: usize = 512;
/// Such lists that a channel has not recorded yet: beyond it its pushes wait for the disk.
pub const OFFLINE_LISTS_MAX: usize = 1_024;
/// Status lines of one user that wait for a receiver. Beyond it the oldest goes of which a later one has the device flag.
pub const STATUS_LINES_MAX: usize = 1_024;
/// For so long it is tried to tell who was offline for a message that is not stored; and the bytes of those of a feed at a shard.
pub const HOOK_TRANSIENT_RETRY_AGE_MAX: Duration = Duration::from_secs(60);
pub const HOOK_TRANSIENT_BYTES_MAX: usize = 16 * MIB;
/// Of the text that says why a call failed.
pub const HOOK_ERROR_MAX: usize = 512;
/// All checkers together have so long for one message.
pub const INTERCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Messages of a shard that wait for checkers, and their bytes: beyond it they are refused with RateLimit.
pub const INTERCEPT_QUEUE_MAX: usize = 8_192;
pub const INTERCEPT_QUEUE_BYTES_MAX: usize = 64 * MIB;
/// Of one sender: those that checkers are asked about at once, those that wait in one channel, and the part of the shard's room (one in so many).
pub const INTERCEPT_CONCURRENCY: usize = 64;
pub const INTERCEPT_PER_CHANNEL_MAX: usize = PENDING_ACKS_MAX;
pub const INTERCEPT_SENDER_DIVISOR: usize = 4;
/// `INTERCEPT_CONCURRENCY` in a process of so many shards. All of them together take at most half of the 512 calls that a receiver is given at once.
#[must_use]
pub const fn intercept_concurrency(shards: u8) -> usize {
    if shards <= 4 { INTERCEPT_CONCURRENCY } else { 4 * INTERCEPT_CONCURRENCY / shards as usize }
}
/// Calls in a row whose time ran out while a checker answered nothing: its circuit breaker opens, and lets one through after each pause.
pub const BREAKER_FAILURES: u8 = 5;
pub const BREAKER_COOLDOWN: Duration = Duration::from_secs(2);

const _: () = {
    use wukong_proto::peer::{FRAME_MAX, PACK_ROWS_MAX};
    assert!(LINK_ITEM_MAX + 64 * KIB <= LINK_BULK_WINDOW, "every item fits an empty window");
    assert!(LINK_FRAME_BYTES + LINK_ITEM_MAX + LINK_PACK_BYTES <= FRAME_MAX);
    assert!(LINK_FRAME_BYTES <= LINK_DATA_WINDOW && LINK_CONTROL_WINDOW >= 2 * LINK_PACK_BYTES);
    assert!(
        SHARD_LINK_FRAGMENT_BYTES + KIB <= FRAME_MAX
            && SHARD_LINK_ACK_DELAY.as_millis() * 10 <= SHARD_LINK_STALL_TIMEOUT.as_millis()
    );
    // A fetch row takes at most 97 bytes, and both packs may be full.
    assert!(2 * (PACK_ROWS_MAX * (97 + 1) + KIB) <= LINK_PACK_BYTES);
    assert!(APPEND_BYTES_MAX + 256 * KIB <= LINK_ITEM_MAX);
    // What a message's events make of a row, and of an entry with all their snapshots, is no longer than other entries.
    let names =
        (EVENT_LANES_MAX + 1) * (4 * EVENT_NAME_MAX + EVENT_ERROR_MAX + 64) + EVENT_IDS_MAX * (EVENT_NAME_MAX + 16);
    assert!(EVENT_SNAPSHOT_BYTES_MAX + names <= APPEND_BYTES_MAX);
    assert!(EVENT_SNAPSHOT_BYTES_MAX + EVENT_PAYLOAD_MAX + 64 * KIB <= wukong_proto::FRAME_BODY_MAX);
    assert!(CHANNEL_ID_MAX < LINK_CHANNEL_ID_MAX);
    assert!(ANTI_ENTROPY_BUCKETS == wukong_proto::peer::ANTI_ENTROPY_BUCKETS_MAX);
    assert!(ANTI_ENTROPY_RESPONSE_ROWS + ANTI_ENTROPY_PAGE as usize <= wukong_proto::peer::ANTI_ENTROPY_ROWS_MAX);
    assert!(2 * (ANTI_ENTROPY_PAGE as usize + wukong_proto::peer::ANTI_ENTROPY_ROWS_MAX) <= LOAD_KEYS_MAX);
};

const _: () = {
    let ciphertext = 16 * (PAYLOAD_MAX / 16 + 1);
    assert!(4 * ciphertext.div_ceil(3) + RECV_OVERHEAD_MAX <= wukong_proto::FRAME_BODY_MAX);
    assert!(PAYLOAD_MAX < INBOUND_BYTES_MAX && INBOUND_BYTES_MAX < OUTBOUND_BYTES_MAX);
    // What is on its way when a connection begins to lag has room: a quarter of that, and a page of as much or of one message.
    assert!(
        OUTBOUND_LAGGING_BYTES + OUTBOUND_LAGGING_BYTES / 4 + 3 * PAYLOAD_MAX / 2 + RECV_OVERHEAD_MAX
            < OUTBOUND_BYTES_MAX
    );
    assert!(PAYLOAD_MAX < APPEND_BYTES_MAX && APPEND_BYTES_MAX < UNCOMMITTED_BYTES_MAX);
    assert!(PAYLOAD_MAX + AUDIENCE_MAX * (UID_MAX + 2) + 4 * KIB < APPEND_BYTES_MAX);
    assert!(APPEND_ENTRIES_MAX >= CHANNEL_QUEUE_MAX);
    assert!(PENDING_ACKS_MAX < CHANNEL_QUEUE_MAX);
    // The limits of the whole shard bound the addresses that cannot be forgotten.
    assert!(UNAUTHENTICATED_MAX < ADDRESSES_MAX);
    // A CONNECT with the longest fields fits; its other fields take less than 80 bytes.
    assert!(TOKEN_MAX + DEVICE_ID_MAX + UID_MAX + 80 <= UNAUTHENTICATED_BYTES_MAX);
    assert!(IDLE_TIMEOUT.as_secs() >= 150, "clients ping every 120 s at the slowest");
    assert!(CALL_TIMEOUT.as_secs() >= SEND_TIMEOUT.as_secs());
    assert!(LOAD_KEYS_MAX >= READ_SET_MAX);
    assert!(3 * DELETE_PAGE <= READ_SET_MAX);
    // Each of two clocks may be off by two in a hundred.
    assert!(LEASE_EXPIRY.as_millis() * 98 >= LEASE_DURATION.as_millis() * 102);
    assert!(
        LEASE_EXPIRY_AFTER_ELECTION.as_millis() * 98
            >= (LEASE_QUORUM_TIMEOUT.as_millis() + LEASE_DURATION.as_millis()) * 102
    );
    // A person channel's composed id is two uids and an `@`.
    assert!(2 * UID_MAX < CHANNEL_ID_MAX);
};
