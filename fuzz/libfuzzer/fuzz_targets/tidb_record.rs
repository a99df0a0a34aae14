#![no_main]
libfuzzer_sys::fuzz_target!(|data: &[u8]| pitr_fuzz::run("tidb_record", data));
