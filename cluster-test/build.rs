//! Compiles `clock.c`, which replaces the system clock with the simulated clock, and links it into the `sim`
//! binary.

fn main() {
    println!("cargo::rerun-if-changed=src/bin/sim/clock.c");
    for object in cc::Build::new().file("src/bin/sim/clock.c").compile_intermediates() {
        println!("cargo::rustc-link-arg-bin=sim={}", object.display());
    }
}
