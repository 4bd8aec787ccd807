//! Every size, count and time about plugins. docs/plugins.md names those that their authors meet.

use std::time::Duration;

const KIB: usize = 1_024;
const MIB: usize = KIB * KIB;

/// Files that are run at once.
pub const FILES_MAX: usize = 32;
/// Open connections: a plugin may come again before its last one is closed.
pub const CONNECTIONS_MAX: usize = 2 * FILES_MAX;
/// Open files of all plugins: connections, a pipe and a handle for each process, the socket and the event loop.
pub const OPEN_FILES: usize = CONNECTIONS_MAX + 2 * FILES_MAX + 8;
/// Plugins that are remembered.
pub const INSTALLED_MAX: usize = 256;
/// Bindings of all plugins together.
pub const BINDINGS_MAX: usize = 10_000;
/// Bytes of all configurations and bindings of a cluster, which travel in one piece.
pub const SHARED_MAX: usize = 8 * MIB;
/// Between two looks whether another node lacks some of them, and the pause after it could not be told.
pub const SPREAD: Duration = Duration::from_millis(200);
pub const SPREAD_AGAIN: Duration = Duration::from_secs(1);
/// Bytes of a plugin's number.
pub const NUMBER_MAX: usize = 128;
/// Bytes of what a plugin says of itself, and of its configuration.
pub const INFO_MAX: usize = 64 * KIB;
/// Bytes of the path of a unix socket, on macOS; Linux takes four more.
pub const SOCKET_PATH_MAX: usize = 103;

/// Between two looks at the directory, and the same until it has had a plugin.
pub const SCAN: Duration = Duration::from_millis(200);
pub const SCAN_IDLE: Duration = Duration::from_secs(1);
/// Between two looks whether the shards serve.
pub const READY_POLL: Duration = Duration::from_millis(10);
/// A file that has not changed for so long is complete.
pub const SETTLE: Duration = Duration::from_secs(1);
/// The pause before a plugin is started again doubles from the first to the second. One that ran for as long as that begins anew.
pub const RESTART_PAUSE: Duration = Duration::from_secs(1);
pub const RESTART_PAUSE_MAX: Duration = Duration::from_secs(60);
/// A process has so long to say `/plugin/start`, also after it lost its connection.
pub const PROCESS_START: Duration = Duration::from_secs(60);
/// A connection has so long for that.
pub const HANDSHAKE: Duration = Duration::from_secs(10);
/// The PDK applies its configuration and runs `Setup` after `/plugin/start`, and does not say when it is done. Hooks wait so long.
pub const WARM_UP: Duration = Duration::from_millis(100);
/// After a start of the server, messages wait so long for the plugins that checked them before.
pub const FIRST_START: Duration = Duration::from_secs(3);
/// From `/stop` to SIGTERM, and from that to SIGKILL.
pub const STOP: Duration = Duration::from_secs(3);
pub const TERMINATE: Duration = Duration::from_secs(1);
/// Messages are kept for a plugin that has neither a file nor a connection for so long: it may be being replaced.
pub const ABSENT_MAX: Duration = Duration::from_secs(600);

/// The most that `plugin.timeout` counts as. It must be over before the core's limit for all checkers is.
pub const SEND_MAX: Duration = Duration::from_millis(4_500);
/// For an answer of Route or PersistAfter, and for reading one frame.
pub const CALL: Duration = Duration::from_secs(5);
/// For an answer to a new configuration.
pub const CONFIG_UPDATE: Duration = Duration::from_secs(3);
/// Nobody waits longer for the answer of a bot.
pub const RECEIVE_HORIZON: Duration = Duration::from_secs(3_600);
/// The longest pause of a feed. Asking whether a plugin is back costs next to nothing.
pub const FEED_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Bytes of the body of a frame that a plugin sends, and of an HTTP request to it.
pub const FRAME_MAX: usize = 4 * MIB;
/// Headers of an answer of Route.
pub const HEADERS_MAX: usize = 256;
/// Bytes of the body of a plugin's request.
pub const REQUEST_MAX: usize = MIB;
/// Frames that wait to be written to a plugin.
pub const UNWRITTEN_MAX: usize = 16;
/// Requests of a plugin that wait, and their bytes. More is a flood.
pub const WAITING_MAX: usize = 4_096;
pub const WAITING_BYTES: usize = 32 * MIB;
/// Requests of a plugin that are served at once, and begun in a second.
pub const SERVED_MAX: usize = 32;
pub const REQUESTS_PER_SECOND: usize = 5_000;
/// Heartbeats and frames that nobody asked for, in a second. More is a flood.
pub const NOISE_PER_SECOND: usize = 100;
/// Lines of a plugin's output that are logged in a second, and the bytes of one.
pub const LINES_PER_SECOND: usize = 100;
pub const LINE_MAX: usize = 2 * KIB;
/// Bytes of its output that are read in a second. A plugin that writes more waits.
pub const OUTPUT_PER_SECOND: usize = 16 * MIB;

/// Channels that one request names.
pub const CHANNELS_MAX: usize = 1_000;
/// Bytes of the messages of one answer, beyond one message.
pub const READ_BYTES: usize = 8 * MIB;
/// Open streams of a plugin. One that was not written to for so long is forgotten, as the core forgets its text.
pub const STREAMS_MAX: usize = 4_096;
pub const STREAM_IDLE: Duration = Duration::from_secs(600);

const _: () = assert!(SEND_MAX.as_millis() < wukong_api::limits::CHECKS_TIMEOUT.as_millis());
const _: () = assert!(wukong_api::limits::PAYLOAD_MAX < REQUEST_MAX);
/// Lines of the output of each file that operators can look back at.
pub const LINES_KEPT: usize = 100;
