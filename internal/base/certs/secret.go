package certs

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"strings"
	"time"
)

// Members that share a secret all derive the same CA and member certificate from it. They then use
// ordinary mutual TLS. The secret therefore never crosses the network, and an HTTP proxy cannot
// pose as a member.
//
//	key = Ed25519 with the seed HKDF-SHA256(secret, no salt, info = secretKeyInfo)
//
// This formula and the names below are part of the protocol between members.
const (
	secretKeyInfo = "dmt member secret v1"
	secretCAName  = "dmt member secret"

	// A peer requests the certificate of the member secret or of the default secret with these TLS
	// server names (SNI). A member has both while its cluster adopts a member secret.
	secretServerName  = "member.dmt.invalid"
	defaultServerName = "default.dmt.invalid"

	// minSecretLength is long enough to rule out passwords. Anyone who reaches the port sees the
	// public key that is derived from the secret, and can test guesses against it offline.
	minSecretLength = 32

	// maxSecrets is the most secrets that a file may hold. Two allow for a rotation, and the limit
	// rejects most files with unrelated content.
	maxSecrets = 2
)

// OpenSecret returns the identity derived from a file with one secret per line. It authenticates
// with the first secret, and accepts peers that use any of the secrets.
func OpenSecret(path string) (*Identity, error) {
	id := &Identity{files: Files{Key: path}, serverName: secretServerName}
	return id.initialLoad(func(texts fileContents) (credentials, error) {
		creds, err := parseSecrets(texts.key)
		if err != nil {
			return credentials{}, fmt.Errorf("%s: %w", path, err)
		}
		return creds, nil
	})
}

// AsDefault returns the identity of a secret for dialling, which requests the peer's default secret.
func (id *Identity) AsDefault() *Identity {
	return &Identity{loaded: id.loaded, serverName: defaultServerName}
}

// NewSecret is OpenSecret for a secret that has no file.
func NewSecret(secret string) (*Identity, error) {
	id := &Identity{serverName: secretServerName}
	return id.initialLoad(func(fileContents) (credentials, error) { return parseSecrets(secret) })
}

// parseSecrets derives credentials from the secrets in text. Its errors never quote the text.
func parseSecrets(text string) (credentials, error) {
	secrets := strings.Fields(text)
	if len(secrets) == 0 || len(secrets) > maxSecrets {
		return credentials{}, errors.New("the file must contain one secret, or two lines during a rotation; \"openssl rand -hex 32\" generates one")
	}
	creds := credentials{caPool: x509.NewCertPool()}
	for i, secret := range secrets {
		if len(secret) < minSecretLength || strings.ContainsFunc(secret, func(r rune) bool { return r < '!' || r > '~' }) {
			return credentials{}, fmt.Errorf("a secret must have at least %d printable ASCII characters; \"openssl rand -hex 32\" generates one", minSecretLength)
		}
		ca, cert, err := deriveCertificates(secret)
		if err != nil {
			return credentials{}, err
		}
		creds.caPool.AddCert(ca)
		if i == 0 {
			creds.cert = cert
		}
	}
	return creds, nil
}

// deriveCertificates returns a CA and a member certificate that never expire.
func deriveCertificates(secret string) (*x509.Certificate, tls.Certificate, error) {
	seed, err := hkdf.Key(sha256.New, []byte(secret), nil, secretKeyInfo, ed25519.SeedSize)
	if err != nil {
		return nil, tls.Certificate{}, err
	}
	key := ed25519.NewKeyFromSeed(seed)
	sign := func(template, parent *x509.Certificate) (*x509.Certificate, error) {
		template.NotBefore, template.NotAfter = time.Unix(0, 0), time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)
		der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), key)
		if err != nil {
			return nil, err
		}
		return x509.ParseCertificate(der)
	}
	ca := &x509.Certificate{Subject: pkix.Name{CommonName: secretCAName}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	if ca, err = sign(ca, ca); err != nil {
		return nil, tls.Certificate{}, err
	}
	leaf, err := sign(&x509.Certificate{
		Subject:  pkix.Name{CommonName: "member", OrganizationalUnit: []string{Member}},
		DNSNames: []string{secretServerName, defaultServerName},
	}, ca)
	if err != nil {
		return nil, tls.Certificate{}, err
	}
	return ca, tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: key, Leaf: leaf}, nil
}
