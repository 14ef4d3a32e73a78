//! The `shoal` program. Its code is a library, so that fuzz targets can call it.

fn main() -> std::process::ExitCode {
    shoal::main()
}
