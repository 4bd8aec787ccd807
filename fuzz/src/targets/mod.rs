//! The fuzz targets. `fuzz_targets/` wraps each one for libFuzzer, and the tests here replay the committed corpus.

pub mod decode;
pub mod flight;
pub mod jsonrpc;
pub mod peer_frame;
pub mod shard;
pub mod shard_msg;
pub mod stored;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    fn replay(target: &str, run: fn(&[u8])) {
        // Cargo runs a test in the directory of its package.
        let entries = fs::read_dir(Path::new("corpus").join(target)).expect("the target has a corpus");
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        assert!(!paths.is_empty(), "the corpus of {target} is empty");
        paths.sort();
        for path in paths {
            println!("replaying {}", path.display());
            run(&fs::read(&path).unwrap());
        }
    }

    #[test]
    fn decode_corpus_passes() {
        replay("decode", super::decode::run);
    }

    #[test]
    fn flight_corpus_passes() {
        replay("flight", super::flight::run);
    }

    #[test]
    fn jsonrpc_corpus_passes() {
        replay("jsonrpc", super::jsonrpc::run);
    }

    #[test]
    fn shard_msg_corpus_passes() {
        replay("shard_msg", super::shard_msg::run);
    }

    #[test]
    fn peer_frame_corpus_passes() {
        replay("peer_frame", super::peer_frame::run);
    }

    #[test]
    fn shard_corpus_passes() {
        replay("shard", super::shard::run);
    }

    #[test]
    fn stored_corpus_passes() {
        replay("stored", super::stored::run);
    }
}
