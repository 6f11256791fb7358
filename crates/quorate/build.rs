//! Sets `bundled_aws_lc` if AWS-LC is built from the sources that `src/entropy.rs` is written for.
//! It is not if `aws-lc-sys` finds the library on the system.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(bundled_aws_lc)");
    let library = std::env::var("DEP_AWS_LC_0_47_0_LIBCRYPTO");
    if library.as_deref() == Ok("aws_lc_0_47_0_crypto") {
        println!("cargo::rustc-cfg=bundled_aws_lc");
    }
}
