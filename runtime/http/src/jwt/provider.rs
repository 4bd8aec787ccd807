//! A `jsonwebtoken` provider that uses `ring`, like TLS. The built-in providers would add a second cryptography library
//! to the build. This provider verifies all algorithms, and signs only with HMAC, for console sessions.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::signature::{self, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::error::Unspecified;
use ring::hmac;
use ring::signature::{
    self as schemes, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| match Scheme::of(*algorithm) {
        Some(Scheme::Hmac(hash)) => Ok(Box::new(HmacSigner(*algorithm, hmac::Key::new(hash, key.as_bytes())))),
        _ => Err(ErrorKind::InvalidAlgorithm.into()),
    },
    verifier_factory: |algorithm, key| {
        // Without this check, a client could use a public key as an HMAC secret.
        if key.family() != algorithm.family() {
            return Err(ErrorKind::InvalidSignature.into());
        }
        Ok(Box::new(KeyVerifier(*algorithm, key.clone())))
    },
    key_utils: KeyUtils::new_unimplemented(),
};

/// Makes `jsonwebtoken` use this provider. Further calls have no effect.
pub fn install() {
    let _ = PROVIDER.install_default();
}

/// The implementation of an algorithm in `ring`.
enum Scheme {
    Hmac(hmac::Algorithm),
    Rsa(&'static RsaParameters),
    Curve(&'static dyn VerificationAlgorithm),
}

impl Scheme {
    fn of(algorithm: Algorithm) -> Option<Self> {
        Some(match algorithm {
            Algorithm::HS256 => Self::Hmac(hmac::HMAC_SHA256),
            Algorithm::HS384 => Self::Hmac(hmac::HMAC_SHA384),
            Algorithm::HS512 => Self::Hmac(hmac::HMAC_SHA512),
            Algorithm::RS256 => Self::Rsa(&schemes::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => Self::Rsa(&schemes::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => Self::Rsa(&schemes::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => Self::Rsa(&schemes::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => Self::Rsa(&schemes::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => Self::Rsa(&schemes::RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => Self::Curve(&schemes::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => Self::Curve(&schemes::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => Self::Curve(&schemes::ED25519),
            _ => return None,
        })
    }
}

struct HmacSigner(Algorithm, hmac::Key);

impl Signer<Vec<u8>> for HmacSigner {
    fn try_sign(&self, message: &[u8]) -> signature::Result<Vec<u8>> {
        Ok(hmac::sign(&self.1, message).as_ref().to_vec())
    }
}

impl JwtSigner for HmacSigner {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

struct KeyVerifier(Algorithm, DecodingKey);

impl Verifier<Vec<u8>> for KeyVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> signature::Result<()> {
        use DecodingKeyKind::{RsaModulusExponent, SecretOrDer};
        let result = match (Scheme::of(self.0), self.1.kind()) {
            (Some(Scheme::Hmac(hash)), SecretOrDer(key)) => {
                hmac::verify(&hmac::Key::new(hash, key), message, signature)
            }
            (Some(Scheme::Curve(curve)), SecretOrDer(key)) => {
                UnparsedPublicKey::new(curve, key).verify(message, signature)
            }
            (Some(Scheme::Rsa(rsa)), SecretOrDer(key)) => UnparsedPublicKey::new(rsa, key).verify(message, signature),
            (Some(Scheme::Rsa(rsa)), RsaModulusExponent { n, e }) => {
                // Some issuers prefix the modulus with a zero byte (RFC 7518, section 6.3.1.1), which `ring` rejects.
                let n = n.strip_prefix(&[0]).unwrap_or(n);
                RsaPublicKeyComponents { n, e: e.as_slice() }.verify(rsa, message, signature)
            }
            _ => Err(Unspecified),
        };
        result.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for KeyVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
