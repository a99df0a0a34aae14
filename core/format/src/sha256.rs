//! SHA-256 in the fastest implementation that is linked.
//!
//! On a processor without SHA instructions, the `sha2` crate falls back to scalar code, and the vector code of AWS-LC is about twice as
//! fast. The feature `aws-lc` selects it for hosts that link that library anyway.

#[cfg(feature = "aws-lc")]
use aws_lc_rs::digest::{self, Context, Digest, SHA256};
#[cfg(not(feature = "aws-lc"))]
use sha2::{Digest as _, Sha256 as Context};

/// An incremental hash.
#[derive(Clone)]
pub struct Sha256(Context);

#[cfg(feature = "aws-lc")]
impl Sha256 {
    /// Starts a hash.
    pub fn new() -> Self {
        Sha256(Context::new(&SHA256))
    }

    /// Returns the hash of everything that was added.
    pub fn finalize(self) -> [u8; 32] {
        to_array(&self.0.finish())
    }

    /// Hashes bytes that are in one piece.
    pub fn digest(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        to_array(&digest::digest(&SHA256, bytes.as_ref()))
    }
}

#[cfg(feature = "aws-lc")]
fn to_array(digest: &Digest) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest.as_ref());
    hash
}

#[cfg(not(feature = "aws-lc"))]
impl Sha256 {
    /// Starts a hash.
    pub fn new() -> Self {
        Sha256(Context::new())
    }

    /// Returns the hash of everything that was added.
    pub fn finalize(self) -> [u8; 32] {
        self.0.finalize().into()
    }

    /// Hashes bytes that are in one piece.
    pub fn digest(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        Context::digest(bytes).into()
    }
}

impl Sha256 {
    /// Adds bytes.
    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_give_the_test_vector_of_fips_180() {
        let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(hex::encode(Sha256::digest("abc")), expected);
        let mut hash = Sha256::new();
        hash.update("a");
        hash.update("bc");
        assert_eq!(hex::encode(hash.finalize()), expected);
    }
}
