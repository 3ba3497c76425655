//! Finds out whether the bundled libzmq would crash.
//!
//! libzmq 4.3.4 declares its commands as aligned to 64 bytes, but allocates their queue with
//! `malloc`, unless `HAVE_POSIX_MEMALIGN` is defined. A compiler that may use AVX relies on the
//! declared alignment, and the first socket then dies of SIGSEGV.
//!
//! A library cannot pass flags to the build of its dependency. So this script only asks the same
//! compiler, and sets `cfg(misaligned_libzmq)`, with which a server refuses to use libzmq.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(misaligned_libzmq)");
    #[cfg(feature = "zmq")]
    if is_libzmq_misaligned().expect("the C++ compiler can preprocess a file") {
        println!("cargo::rustc-cfg=misaligned_libzmq");
    }
}

#[cfg(feature = "zmq")]
fn is_libzmq_misaligned() -> Result<bool, Box<dyn std::error::Error>> {
    use std::path::Path;
    use std::{env, fs};

    const TEST: &str =
        "#if defined(__AVX__) && !defined(HAVE_POSIX_MEMALIGN)\nmisaligned_queue\n#endif\n";

    // `zmq-sys` sets this variable when it builds libzmq. A libzmq of the system is not affected.
    if env::var_os("DEP_ZMQ_OUT").is_none() {
        return Ok(false);
    }
    let file = Path::new(&env::var("OUT_DIR")?).join("alignment.cpp");
    fs::write(&file, TEST)?;
    let expanded = cc::Build::new().cpp(true).file(file).try_expand()?;
    Ok(String::from_utf8_lossy(&expanded).contains("misaligned_queue"))
}
