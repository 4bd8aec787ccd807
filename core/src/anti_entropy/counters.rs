//! The metrics of anti-entropy.

crate::counters! {
    /// The counters of anti-entropy.
    AntiEntropyCounters:
    /// Anti-entropy scans started; each compares the quiesced channels of one slot across its replicas.
    anti_entropy_scans,
    /// Replicas whose checksums differed from the leader's in an anti-entropy scan.
    anti_entropy_mismatches,
    /// Channels woken for repair by anti-entropy.
    anti_entropy_channels_woken,
}
