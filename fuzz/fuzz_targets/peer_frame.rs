//! libFuzzer entry point for `wukong_fuzz::targets::peer_frame`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| wukong_fuzz::targets::peer_frame::run(input));
