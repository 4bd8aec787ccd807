//! libFuzzer entry point for `wukong_fuzz::targets::decode`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| wukong_fuzz::targets::decode::run(input));
