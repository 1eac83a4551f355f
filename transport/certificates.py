"""Creation and verification of keys, certificate requests, certificates and join tokens.

This is the only module that imports `cryptography`.

A cluster has one root per generation. `issue` creates it in a child process (`mint.py`), and the root's private key
exists nowhere else. This module alone decides what a certificate contains: only the public key is taken from a request,
after the request's signature is verified.

* A root has the cluster's id and the generation in its subject, and `pathlen` 0. Its only key usage is certificate
  signing, although its key also signs the generation's manifest. It is valid for 100 days.
* A leaf has an empty subject and one subject alternative name (`SubjectId`), and works for both client and server
  authentication. It is valid for 90 days, so that no leaf outlives its root.

These functions keep no state, and may be called from any thread. Those that take `at` default to the current time.
"""

import base64
import binascii
import datetime
import hashlib
import ipaddress
import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftcluster.errors import Rejected
from raftcluster.internal import failpoints
from raftcluster.transport.ports import SubjectId

ROOT_DAYS: Final = 100
LEAF_DAYS: Final = 90
BACKDATED: Final = datetime.timedelta(hours=1)
"""How far a new certificate is backdated, so that peers whose clocks are behind accept it."""

ORGANISATION: Final = "raftcluster"
MANIFEST_CONTEXT: Final = b"raftcluster-manifest-v1\0"
"""Prefix that is prepended to a manifest before it is signed.

A certificate starts with 0x30, so a signed manifest and a certificate cannot be mistaken for each other.
"""

_ROOT_NAME: Final = (NameOID.ORGANIZATION_NAME, NameOID.COMMON_NAME, NameOID.SERIAL_NUMBER)
_PEM: Final = serialization.Encoding.PEM
_DER: Final = serialization.Encoding.DER
_MALFORMED: Final = (
    ValueError,
    TypeError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
"""The errors that `cryptography` raises for malformed input."""
_TOKEN_ID: Final = re.compile(r"[0-9a-f]{16}\Z")
_TOKEN_INFO: Final = b"raftcluster-token-v1"


@dataclass(frozen=True, slots=True)
class Minted:
    """The root and the certificates of a new generation. Contains no private key."""

    root_pem: bytes
    certificates: dict[str, bytes]
    """Maps each node's id to its certificate (PEM)."""
    manifest_signature: bytes
    """The root's signature over the manifest, for `verify_manifest`."""


# --- keys


def new_key() -> bytes:
    """Generate an EC P-256 private key, and return it as unencrypted PKCS #8 PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def sign(key_pem: bytes, message: bytes) -> bytes:
    """Sign `message` with a node's private key (ECDSA, SHA-256), and return the signature.

    Give each kind of message its own prefix, for domain separation.
    """
    return _parse_key(key_pem).sign(message, ec.ECDSA(hashes.SHA256()))


def verify(certificate_pem: bytes, message: bytes, signature: bytes) -> None:
    """Verify a signature against a certificate's public key. Raises `Rejected`."""
    _verify(_certified_key(certificate_pem), message, signature)


def public_key(key_pem: bytes) -> bytes:
    """Return the public key (SubjectPublicKeyInfo, DER) of a node's private key."""
    return _public_der(_parse_key(key_pem).public_key())


def key_fingerprint(public: bytes) -> bytes:
    """Return the SHA-256 of a public key (DER), by which the key is pinned. The key itself is not checked."""
    return hashlib.sha256(public).digest()


def verify_key(public: bytes, message: bytes, signature: bytes) -> None:
    """Verify a signature against a public key (DER). Raises `Rejected`."""
    try:
        key = serialization.load_der_public_key(public)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise Rejected("not a public key", subject="key") from error
    _verify(_require_p256(key), message, signature)


def key_matches(key_pem: bytes, certificate_pem: bytes) -> bool:
    """Return True if the certificate was issued for this private key."""
    return public_key(key_pem) == _public_der(_certified_key(certificate_pem))


# --- requests


def make_request(key_pem: bytes, node_id: str) -> bytes:
    """Create a certificate request (PEM) for the key. `node_id` is only informational: `issue` ignores it."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, node_id)])
    request = x509.CertificateSigningRequestBuilder().subject_name(name).sign(_parse_key(key_pem), hashes.SHA256())
    return request.public_bytes(_PEM)


def request_hash(request_pem: bytes) -> bytes:
    """Return the SHA-256 of the request's DER form. Raises `Rejected` when its signature is invalid."""
    return hashlib.sha256(_parse_request(request_pem).public_bytes(_DER)).digest()


def request_fingerprint(request_pem: bytes) -> bytes:
    """Return the pin (SHA-256 of the public key) of the certificate that will be issued for this request."""
    return key_fingerprint(_public_der(_require_p256(_parse_request(request_pem).public_key())))


# --- certificates


def fingerprint(certificate_pem: bytes) -> bytes:
    """Return the certificate's pin, which is the SHA-256 of its public key (SubjectPublicKeyInfo, DER)."""
    return key_fingerprint(_public_der(_certified_key(certificate_pem)))


def certificate_hash(certificate_pem: bytes) -> bytes:
    """Return the SHA-256 of the whole certificate."""
    return _parse_certificate(certificate_pem).fingerprint(hashes.SHA256())


def subject_of(certificate_pem: bytes) -> SubjectId:
    """Return the subject that a leaf claims. Trust it only after verification.

    Raises `Rejected` unless the leaf's only name is a `SubjectId`.
    """
    return _subject(_parse_certificate(certificate_pem))


def root_subject(root_pem: bytes) -> tuple[str, int]:
    """Return the cluster id and the generation that a root claims. Raises `Rejected` for any other certificate."""
    return _root_subject(_parse_certificate(root_pem))


def validity(certificate_pem: bytes) -> tuple[datetime.datetime, datetime.datetime]:
    """Return the start and end of the certificate's validity period, in UTC."""
    certificate = _parse_certificate(certificate_pem)
    return certificate.not_valid_before_utc, certificate.not_valid_after_utc


def pem_of(der: bytes) -> bytes:
    """Convert a certificate from DER to PEM. Raises `Rejected`."""
    try:
        return x509.load_der_x509_certificate(der).public_bytes(_PEM)
    except _MALFORMED as error:
        raise Rejected("not a certificate", subject="certificate") from error


def verify_root(root_pem: bytes, *, at: datetime.datetime | None = None, check_dates: bool = True) -> tuple[str, int]:
    """Verify the form, signature and dates of a root, and return its cluster id and generation.

    Unless `check_dates` is False, the root must be valid at `at`, which defaults to now. Raises `Rejected` if a check
    fails. Only a token or an endorsed manifest proves that this is the root of the intended cluster.
    """
    root = _parse_certificate(root_pem)
    subject = _root_subject(root)
    if check_dates:
        _check_dates(root, f"root of generation {subject[1]}", at)
    _check_issued(root, root)
    return subject


def verify_leaf(
    certificate_pem: bytes, root_pem: bytes, *, at: datetime.datetime | None = None, check_dates: bool = True
) -> SubjectId:
    """Verify that a leaf chains to `root_pem` and is within its dates, and return its subject.

    The certificates must be valid at `at`, which defaults to now. Raises `Rejected` if a check fails. Members turn
    `check_dates` off among themselves; see `tls` for why.
    """
    cluster_id, generation = verify_root(root_pem, at=at, check_dates=check_dates)
    leaf = _parse_certificate(certificate_pem)
    root = _parse_certificate(root_pem)
    _check_issued(leaf, root)
    subject = _subject(leaf)
    if (subject.cluster_id, subject.generation) != (cluster_id, generation):
        other = f"{cluster_id}, generation {generation}"
        raise Rejected(f"certificate of {subject} was issued by the root of {other}", subject=str(subject))
    if check_dates:
        _check_dates(leaf, f"certificate of {subject}", at)
    return subject


def verify_manifest(root_pem: bytes, manifest: bytes, signature: bytes) -> None:
    """Verify the root's signature over a manifest. Raises `Rejected`."""
    _verify(_certified_key(root_pem), MANIFEST_CONTEXT + manifest, signature)


def issue(
    cluster_id: str,
    generation: int,
    requests: Mapping[str, bytes],
    manifest: bytes = b"",
    *,
    at: datetime.datetime | None = None,
) -> Minted:
    """Create a root, and use it to sign the manifest and a certificate for each request.

    `requests` maps each node's id to its request (PEM). Tests pass `at` to override the current time.

    Except in tests, call this only in the child process of `mint.py`, whose exit destroys the root's key. Raises
    `Rejected` for an invalid id or request, or if two requests have the same key.
    """
    subjects = {node_id: SubjectId(cluster_id, generation, node_id) for node_id in requests}
    keys = {node_id: _require_p256(_parse_request(pem).public_key()) for node_id, pem in requests.items()}
    if len({_public_der(key) for key in keys.values()}) != len(keys):
        raise Rejected("two nodes have the same key", subject=cluster_id, remedy="create a separate key for each node")
    now = (at or datetime.datetime.now(datetime.UTC)).replace(microsecond=0)
    root_key = ec.generate_private_key(ec.SECP256R1())
    failpoints.reach("mint.key")
    root = issue_root(root_key, cluster_id, generation, now)
    certificates = {
        node_id: issue_leaf(root_key, root, keys[node_id], str(subject), now).public_bytes(_PEM)
        for node_id, subject in subjects.items()
    }
    signature = root_key.sign(MANIFEST_CONTEXT + manifest, ec.ECDSA(hashes.SHA256()))
    return Minted(root.public_bytes(_PEM), certificates, signature)


def self_signed(key_pem: bytes, hosts: Sequence[str], days: int) -> bytes:
    """Return a self-signed web server certificate (PEM) for the given host names and addresses.

    It cannot sign other certificates, so a client that trusts it trusts nothing else as a result.
    """
    names: list[x509.GeneralName] = []
    for host in dict.fromkeys(hosts):
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host.encode("idna").decode()))
    key = _parse_key(key_pem)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, hosts[0][:64])])
    return (
        _certificate_builder(subject, subject, key.public_key(), datetime.datetime.now(datetime.UTC), days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .sign(key, hashes.SHA256())
        .public_bytes(_PEM)
    )


def issue_root(
    key: ec.EllipticCurvePrivateKey, cluster_id: str, generation: int, now: datetime.datetime
) -> x509.Certificate:
    """Return the root certificate of one generation."""
    SubjectId(cluster_id, generation, "root")
    values = (ORGANISATION, cluster_id, str(generation))
    name = x509.Name([x509.NameAttribute(oid, value) for oid, value in zip(_ROOT_NAME, values, strict=True)])
    return (
        _certificate_builder(name, name, key.public_key(), now, ROOT_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(sign_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )


def issue_leaf(
    root_key: ec.EllipticCurvePrivateKey,
    root: x509.Certificate,
    key: ec.EllipticCurvePublicKey,
    uri: str,
    now: datetime.datetime,
) -> x509.Certificate:
    """Issue and return a node's certificate.

    Its subject is empty, so its subject alternative name is marked as critical (RFC 5280, 4.2.1.6).
    """
    return (
        _certificate_builder(x509.Name([]), root.subject, key, now, LEAF_DAYS)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(sign_certificates=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]), critical=False
        )
        .add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)]), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(root_key.public_key()), critical=False)
        .sign(root_key, hashes.SHA256())
    )


# --- tokens


@dataclass(frozen=True, slots=True, repr=False)
class Token:
    """A one-time secret for joining. `str` includes the secret, and `repr` hides it.

    The cluster stores only the public key, so reading its log does not enable anyone to join.
    """

    id: str
    secret: bytes
    root_hash: bytes
    """The `certificate_hash` of the cluster's root, by which the joining host recognizes the cluster."""

    @classmethod
    def new(cls, root_pem: bytes) -> Self:
        """Create a token for the cluster with this root."""
        return cls(secrets.token_hex(8), secrets.token_bytes(16), certificate_hash(root_pem))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a token, ignoring surrounding whitespace. Raises `Rejected`; the message never quotes the token."""
        parts = text.strip().split(".")
        if len(parts) != 4 or parts[0] != "rc1":
            raise _bad_token("it is not of the form rc1.<id>.<secret>.<fingerprint>")
        if not _TOKEN_ID.match(parts[1]):
            raise _bad_token("its id is damaged")
        return cls(parts[1], _decode(parts[2], 16, "secret"), _decode(parts[3], 32, "fingerprint"))

    def __str__(self) -> str:
        return f"rc1.{self.id}.{_encode(self.secret)}.{_encode(self.root_hash)}"

    def __repr__(self) -> str:
        return f"Token(id={self.id!r}, secret=<hidden>, root_hash={self.root_hash.hex()!r})"

    def public_key(self) -> bytes:
        """Return the raw Ed25519 public key (32 bytes) for `verify_token_signature`."""
        return self._private_key().public_key().public_bytes_raw()

    def sign(self, message: bytes) -> bytes:
        """Sign `message`, to prove possession of the token."""
        return self._private_key().sign(message)

    def _private_key(self) -> ed25519.Ed25519PrivateKey:
        """Derive the token's signing key from its secret, with its id as the salt (HKDF, RFC 5869)."""
        derived = HKDF(hashes.SHA256(), length=32, salt=self.id.encode(), info=_TOKEN_INFO).derive(self.secret)
        return ed25519.Ed25519PrivateKey.from_private_bytes(derived)


def verify_token_signature(public_key: bytes, message: bytes, signature: bytes) -> None:
    """Verify a token's signature against the token's public key. Raises `Rejected`."""
    try:
        ed25519.Ed25519PublicKey.from_public_bytes(public_key).verify(signature, message)
    except (InvalidSignature, ValueError) as error:
        raise Rejected("the token's signature is invalid", subject="token", remedy="ask for a new token") from error


# --- parsing and checks


def _bad_token(why: str) -> Rejected:
    return Rejected(f"not a valid token: {why}", subject="token", remedy="copy the whole line that `invite` printed")


def _encode(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def _decode(text: str, length: int, what: str) -> bytes:
    try:
        raw = base64.b64decode(text.encode() + b"=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except (binascii.Error, ValueError) as error:
        raise _bad_token(f"its {what} is damaged") from error
    if len(raw) != length or _encode(raw) != text:
        raise _bad_token(f"its {what} is damaged")
    return raw


def _parse_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    try:
        key = serialization.load_pem_private_key(pem, None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise Rejected("not a private key", subject="key") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.curve.name != "secp256r1":
        raise Rejected("not an EC P-256 private key", subject="key")
    return key


def _require_p256(key: object) -> ec.EllipticCurvePublicKey:
    if not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name != "secp256r1":
        raise Rejected("not an EC P-256 public key", subject="key", remedy="only keys made by raftcluster are used")
    return key


def _certified_key(certificate_pem: bytes) -> ec.EllipticCurvePublicKey:
    return _require_p256(_parse_certificate(certificate_pem).public_key())


def _public_der(key: ec.EllipticCurvePublicKey) -> bytes:
    return key.public_bytes(_DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def _verify(key: ec.EllipticCurvePublicKey, message: bytes, signature: bytes) -> None:
    try:
        key.verify(signature, message, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature as error:
        raise Rejected("the signature is invalid", subject="signature") from error


def _parse_request(pem: bytes) -> x509.CertificateSigningRequest:
    try:
        request = x509.load_pem_x509_csr(pem)
        valid = request.is_signature_valid
    except _MALFORMED as error:
        raise Rejected("not a certificate request", subject="request") from error
    if not valid:
        raise Rejected("the request is not signed by its own key", subject="request")
    return request


def _parse_certificate(pem: bytes) -> x509.Certificate:
    """Parse a certificate eagerly, since `cryptography` parses most fields only on first access."""
    try:
        certificate = x509.load_pem_x509_certificate(pem)
        certificate.public_key()
        _ = certificate.subject, certificate.extensions
        _ = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    except _MALFORMED as error:
        raise Rejected("not a certificate", subject="certificate") from error
    return certificate


def _certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, now: datetime.datetime, days: int
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + datetime.timedelta(days=days))
    )


def _key_usage(*, sign_certificates: bool) -> x509.KeyUsage:
    unused = ("content_commitment", "key_encipherment", "data_encipherment", "key_agreement", "crl_sign")
    usage = dict.fromkeys((*unused, "encipher_only", "decipher_only"), False)
    return x509.KeyUsage(digital_signature=not sign_certificates, key_cert_sign=sign_certificates, **usage)


def _subject(certificate: x509.Certificate) -> SubjectId:
    try:
        names = list(certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except (x509.ExtensionNotFound, ValueError) as error:
        raise Rejected("the certificate does not name a node", subject="certificate") from error
    if len(names) != 1 or not isinstance(names[0], x509.UniformResourceIdentifier):
        raise Rejected("the certificate's only name must be a URI", subject="certificate")
    return SubjectId.parse(names[0].value)


def _root_subject(root: x509.Certificate) -> tuple[str, int]:
    oids = [attribute.oid for attribute in root.subject]
    values = [str(attribute.value) for attribute in root.subject]
    try:
        limits = root.extensions.get_extension_for_class(x509.BasicConstraints).value
    except (x509.ExtensionNotFound, ValueError) as error:
        raise Rejected("not a cluster's root certificate", subject="root certificate") from error
    if oids != list(_ROOT_NAME) or values[0] != ORGANISATION or not values[2].isdecimal() or not limits.ca:
        raise Rejected("not a cluster's root certificate", subject="root certificate")
    subject = SubjectId(values[1], int(values[2]), "root")
    return subject.cluster_id, subject.generation


def _check_issued(certificate: x509.Certificate, issuer: x509.Certificate) -> None:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature) as error:
        raise Rejected("the certificate was not issued by this root", subject="certificate") from error


def _check_dates(certificate: x509.Certificate, what: str, at: datetime.datetime | None) -> None:
    now = at or datetime.datetime.now(datetime.UTC)
    first = certificate.not_valid_before_utc
    last = certificate.not_valid_after_utc
    remedy = "check the clock; a running majority renews certificates automatically"
    if now < first:
        raise Rejected(f"{what} is not valid before {first:%Y-%m-%d %H:%M} UTC", subject=what, remedy=remedy)
    if now > last:
        raise Rejected(f"{what} expired at {last:%Y-%m-%d %H:%M} UTC", subject=what, remedy=remedy)
