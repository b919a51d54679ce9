#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| kvorum_transfer::fuzz::rdb_file(bytes));
