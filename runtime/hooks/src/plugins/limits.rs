//! Limits and timeouts for plugins. docs/guide/plugins.md lists the ones that affect plugin authors.
//!
//! The server calls four hooks of a plugin. `Send` checks a message before the server accepts it. `PersistAfter`
//! reports stored messages. `Receive` delivers the messages for a *bot*, which is a user that is bound to the plugin.
//! `Route` handles an HTTP request.

use std::time::Duration;

const KIB: usize = 1_024;
const MIB: usize = KIB * KIB;

/// Maximum number of plugin files that run at the same time.
pub const PROCESSES_MAX: usize = 32;
/// Maximum number of open plugin connections. It allows two per process, because a plugin can reconnect before its
/// previous connection is closed.
pub const CONNECTIONS_MAX: usize = 2 * PROCESSES_MAX;
/// Number of file descriptors reserved for plugins: one per connection, two per process (its output pipe and its
/// process handle), and 8 for the listening socket and the event loop.
pub const FILE_DESCRIPTORS: usize = CONNECTIONS_MAX + 2 * PROCESSES_MAX + 8;
/// Maximum number of installed plugins.
pub const INSTALLED_MAX: usize = 256;
/// Maximum number of bot bindings, summed over all plugins.
pub const BINDINGS_MAX: usize = 10_000;
/// Maximum size in bytes of the *shared state*: all plugin configurations and bot bindings of a cluster. A joining node
/// gets the whole shared state in a single RPC.
pub const SHARED_STATE_BYTES_MAX: usize = 8 * MIB;
/// Interval at which a node checks whether it must refresh the shared state or announce its plugins.
pub const SYNC_INTERVAL: Duration = Duration::from_millis(200);
/// Backoff after a failed attempt to refresh the shared state.
pub const SYNC_RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Number of consecutive failed attempts after which the node logs a warning.
pub const SYNC_FAILURES_BEFORE_WARNING: u64 = 30;
/// Time for which a node waits for the cached shared state of the running nodes.
pub const CACHE_FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a cluster node refreshes the shared state without a notification.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum length in bytes of a plugin number, the string that identifies a plugin.
pub const PLUGIN_NO_BYTES_MAX: usize = 128;
/// Maximum size in bytes of a plugin's `PluginInfo`, and of its configuration.
pub const INFO_BYTES_MAX: usize = 64 * KIB;
/// Maximum length of a Unix socket path in bytes. This is the macOS limit; Linux allows four more bytes.
pub const SOCKET_PATH_MAX: usize = 103;

/// Interval between scans of the plugin directory.
pub const SCAN_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between scans of the plugin directory until the first plugin appears.
pub const IDLE_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the thread that serves the plugins checks, at startup, whether the shards are ready.
pub const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time that a plugin file must stay unchanged before it is considered completely written.
pub const FILE_STABLE_DELAY: Duration = Duration::from_secs(1);
/// Initial backoff before a failed plugin is restarted. It doubles after each failure.
pub const RESTART_BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Maximum restart backoff. The backoff is reset when a process has run for at least this long.
pub const RESTART_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Time in which a process must call `/plugin/start`, after it starts or loses its connection.
pub const PROCESS_START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for each handshake step of a new connection: the connect frame, then `/plugin/start`.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between `/plugin/start` and the first hook call. In this time, upstream's plugin development kit (PDK) applies
/// the configuration and runs the plugin's `Setup` function. A fixed delay is needed because the PDK does not signal
/// when it is done.
pub const WARM_UP_DELAY: Duration = Duration::from_millis(100);
/// After a server start, messages wait until the installed plugins with a `Send` hook have connected. This is the
/// maximum duration of that wait, measured from the time at which the shards are ready.
pub const STARTUP_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time between the `/stop` request to a plugin and SIGTERM.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between SIGTERM and SIGKILL.
pub const TERMINATE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which the server keeps queuing new messages for a plugin that has neither a file nor a connection. This
/// gives an operator time to replace the file. It is also the time that the server spends discarding the queued
/// messages of an uninstalled plugin.
pub const ABSENCE_TIMEOUT: Duration = Duration::from_secs(600);

/// Upper bound for `plugin.timeout`, the timeout of one `Send` call. It must be shorter than `INTERCEPT_TIMEOUT`, the
/// total time that all interceptors (the `Send` hooks and other checks before a send) have for one message.
pub const SEND_TIMEOUT_MAX: Duration = Duration::from_millis(4_500);
/// Timeout for a response to `Route` or `PersistAfter`, and for the plugin to read one frame.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the response to a configuration update.
pub const CONFIG_UPDATE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which the server stops retrying a `Receive` call. A user is unlikely to wait longer for a bot's reply.
pub const RECEIVE_RETRY_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Maximum backoff between retries of a `PersistAfter` or `Receive` call. It is short because checking whether a plugin
/// has reconnected is cheap.
pub const FEED_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Maximum body size in bytes of a frame from a plugin, and of an HTTP request to a plugin.
pub const FRAME_BYTES_MAX: usize = 4 * MIB;
/// Maximum number of headers in a `Route` response.
pub const HEADERS_MAX: usize = 256;
/// Maximum body size in bytes of a request from a plugin.
pub const REQUEST_BYTES_MAX: usize = MIB;
/// Capacity of a connection's write queue, in frames.
pub const WRITE_QUEUE_MAX: usize = 16;
/// Maximum number of queued requests per plugin. A plugin that exceeds it is terminated for flooding.
pub const QUEUED_REQUESTS_MAX: usize = 4_096;
/// Maximum total size in bytes of a plugin's queued requests. A plugin that exceeds it is terminated for flooding.
pub const QUEUED_REQUEST_BYTES_MAX: usize = 32 * MIB;
/// Maximum number of requests per plugin that are handled concurrently.
pub const CONCURRENT_REQUESTS_MAX: usize = 32;
/// Maximum number of requests per plugin that are started per second. Further requests stay queued.
pub const REQUESTS_PER_SECOND: u32 = 5_000;
/// Maximum number of heartbeats and other unsolicited frames per second. A plugin that exceeds it is terminated for
/// flooding.
pub const UNSOLICITED_FRAMES_PER_SECOND: u32 = 100;
/// Maximum number of output lines per plugin that are logged per second. Further lines are dropped.
pub const LINES_PER_SECOND: u32 = 100;
/// Maximum length of an output line in bytes. Longer lines are split.
pub const LINE_BYTES_MAX: usize = 2 * KIB;
/// Maximum number of output bytes per plugin that are read per second. A plugin that writes more is blocked by the full
/// pipe.
pub const OUTPUT_BYTES_PER_SECOND: u32 = 16 * MIB as u32;
/// A plugin may use each of its rates for this time in one burst.
pub const BURST: Duration = Duration::from_secs(1);

/// Maximum number of channels in one `/channel/messages` request.
pub const READ_CHANNELS_MAX: usize = 1_000;
/// Maximum total size in bytes of the messages in one `/channel/messages` response. The message that crosses this limit
/// is still included.
pub const READ_BYTES_MAX: usize = 8 * MIB;
/// Maximum number of open streams per plugin. A *stream* is a message that users can read while the plugin is still
/// writing it.
pub const STREAMS_MAX: usize = 4_096;
/// Time without a write after which an open stream counts as idle. When a plugin has reached [`STREAMS_MAX`] and opens
/// another stream, the server forgets its idle streams. The shards also discard the text of an idle stream.
pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

const _: () = assert!(SEND_TIMEOUT_MAX.as_millis() < wukong_api::limits::INTERCEPT_TIMEOUT.as_millis());
const _: () = assert!(wukong_api::limits::PAYLOAD_MAX < REQUEST_BYTES_MAX);
/// Number of recent output lines per plugin file that are kept for operators.
pub const OUTPUT_HISTORY_LINES: usize = 100;
