//! libFuzzer entry point for `wukong_fuzz::targets::shard_msg`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| wukong_fuzz::targets::shard_msg::run(input));
