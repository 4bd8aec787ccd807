//! Every size, count and time about plugins. docs/guide/plugins.md names those that their authors meet.

use std::time::Duration;

const KIB: usize = 1_024;
const MIB: usize = KIB * KIB;

/// Files that are run at once.
pub const PROCESSES_MAX: usize = 32;
/// Open connections: a plugin may come again before its last one is closed.
pub const CONNECTIONS_MAX: usize = 2 * PROCESSES_MAX;
/// Open files of all plugins: connections, a pipe and a handle for each process, the socket and the event loop.
pub const FILE_DESCRIPTORS: usize = CONNECTIONS_MAX + 2 * PROCESSES_MAX + 8;
/// Plugins that are remembered.
pub const INSTALLED_MAX: usize = 256;
/// Bindings of all plugins together.
pub const BINDINGS_MAX: usize = 10_000;
/// Bytes of all configurations and bindings of a cluster, which travel in one piece.
pub const SHARED_STATE_BYTES_MAX: usize = 8 * MIB;
/// Between two looks whether another node lacks some of them, and the pause after it could not be told.
pub const SYNC_INTERVAL: Duration = Duration::from_millis(200);
pub const SYNC_RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Bytes of a plugin's number.
pub const PLUGIN_NO_BYTES_MAX: usize = 128;
/// Bytes of what a plugin says of itself, and of its configuration.
pub const INFO_BYTES_MAX: usize = 64 * KIB;
/// Bytes of the path of a unix socket, on macOS; Linux takes four more.
pub const SOCKET_PATH_MAX: usize = 103;

/// Between two looks at the directory, and the same until it has had a plugin.
pub const SCAN_INTERVAL: Duration = Duration::from_millis(200);
pub const IDLE_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Between two looks whether the shards serve.
pub const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A file that has not changed for so long is complete.
pub const FILE_STABLE_DELAY: Duration = Duration::from_secs(1);
/// The pause before a plugin is started again doubles from the first to the second. One that ran for as long as that begins anew.
pub const RESTART_BACKOFF_MIN: Duration = Duration::from_secs(1);
pub const RESTART_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A process has so long to say `/plugin/start`, also after it lost its connection.
pub const PROCESS_START_TIMEOUT: Duration = Duration::from_secs(60);
/// A connection has so long for that.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The PDK applies its configuration and runs `Setup` after `/plugin/start`, and does not say when it is done. Hooks wait so long.
pub const WARM_UP_DELAY: Duration = Duration::from_millis(100);
/// After a start of the server, messages wait so long for the plugins that checked them before.
pub const STARTUP_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// From `/stop` to SIGTERM, and from that to SIGKILL.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(3);
pub const TERMINATE_TIMEOUT: Duration = Duration::from_secs(1);
/// Messages are kept for a plugin that has neither a file nor a connection for so long: it may be being replaced.
pub const ABSENCE_TIMEOUT: Duration = Duration::from_secs(600);

/// The most that `plugin.timeout` counts as. It must be over before the core's limit for all checkers is.
pub const SEND_TIMEOUT_MAX: Duration = Duration::from_millis(4_500);
/// For an answer of Route or PersistAfter, and for reading one frame.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// For an answer to a new configuration.
pub const CONFIG_UPDATE_TIMEOUT: Duration = Duration::from_secs(3);
/// Nobody waits longer for the answer of a bot.
pub const RECEIVE_RETRY_AGE_MAX: Duration = Duration::from_secs(3_600);
/// The longest pause of a feed. Asking whether a plugin is back costs next to nothing.
pub const FEED_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Bytes of the body of a frame that a plugin sends, and of an HTTP request to it.
pub const FRAME_BYTES_MAX: usize = 4 * MIB;
/// Headers of an answer of Route.
pub const HEADERS_MAX: usize = 256;
/// Bytes of the body of a plugin's request.
pub const REQUEST_BYTES_MAX: usize = MIB;
/// Frames that wait to be written to a plugin.
pub const WRITE_QUEUE_MAX: usize = 16;
/// Requests of a plugin that wait, and their bytes. More is a flood.
pub const QUEUED_REQUESTS_MAX: usize = 4_096;
pub const QUEUED_REQUEST_BYTES_MAX: usize = 32 * MIB;
/// Requests of a plugin that are served at once, and begun in a second.
pub const CONCURRENT_REQUESTS_MAX: usize = 32;
pub const REQUESTS_PER_SECOND: usize = 5_000;
/// Heartbeats and frames that nobody asked for, in a second. More is a flood.
pub const UNSOLICITED_FRAMES_PER_SECOND: usize = 100;
/// Lines of a plugin's output that are logged in a second, and the bytes of one.
pub const LINES_PER_SECOND: usize = 100;
pub const LINE_BYTES_MAX: usize = 2 * KIB;
/// Bytes of its output that are read in a second. A plugin that writes more waits.
pub const OUTPUT_BYTES_PER_SECOND: usize = 16 * MIB;

/// Channels that one request names.
pub const READ_CHANNELS_MAX: usize = 1_000;
/// Bytes of the messages of one answer, beyond one message.
pub const READ_BYTES_MAX: usize = 8 * MIB;
/// Open streams of a plugin. One that was not written to for so long is forgotten, as the core forgets its text.
pub const STREAMS_MAX: usize = 4_096;
pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

const _: () = assert!(SEND_TIMEOUT_MAX.as_millis() < wukong_api::limits::INTERCEPT_TIMEOUT.as_millis());
const _: () = assert!(wukong_api::limits::PAYLOAD_MAX < REQUEST_BYTES_MAX);
/// Lines of the output of each file that operators can look back at.
pub const OUTPUT_HISTORY_LINES: usize = 100;
