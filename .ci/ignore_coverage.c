// Stands in for libFuzzer in programs that link the instrumented library, but are not fuzz targets.
void __sanitizer_cov_8bit_counters_init(char *start, char *end) {}
void __sanitizer_cov_pcs_init(const void *start, const void *end) {}
void __sanitizer_cov_trace_pc_indir(void *callee) {}
