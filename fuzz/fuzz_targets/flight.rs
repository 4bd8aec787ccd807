//! libFuzzer entry point for `wukong_fuzz::targets::flight`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| wukong_fuzz::targets::flight::run(input));
