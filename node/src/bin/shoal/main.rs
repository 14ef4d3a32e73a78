//! The `shoal` program. Its code is a library, so that fuzz targets can call it.

#[cfg(feature = "jemalloc")]
mod allocator;

fn main() -> std::process::ExitCode {
    #[cfg(feature = "jemalloc")]
    shoal_server::count_allocations_with(allocator::allocations_count);

    shoal::main()
}
