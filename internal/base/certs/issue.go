package certs

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// File names of the CA's certificate and key in a certificate directory.
const (
	AuthorityCert = "ca.crt"
	AuthorityKey  = "ca.key"
)

// AuthorityNamePrefix begins the name of each CA that "dmt cert" creates.
const AuthorityNamePrefix = "dmt "

// caValidityYears is the lifetime of a CA. Replacing the CA requires new certificates for all
// members and clients.
const caValidityYears = 10

// CreateCA creates a CA, and writes its certificate and key into dir. It fails if dir already
// contains a CA.
func CreateCA(dir, name string) error {
	if err := fileops.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if _, err := os.Lstat(filepath.Join(dir, AuthorityKey)); !errors.Is(err, os.ErrNotExist) {
		return errors.Join(err, fmt.Errorf("%s already contains a CA: replacing it would invalidate all certificates that it has signed", dir))
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().AddDate(caValidityYears, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	return writeKeyPair(dir, "ca", template, nil)
}

// MakeMember issues a member certificate for the given host names and IP addresses. It writes
// NAME.crt and NAME.key into dir, which must contain a CA, and replaces an earlier pair.
func MakeMember(dir, name string, hosts []string, validity time.Duration) error {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name, OrganizationalUnit: []string{Member}}, NotAfter: time.Now().Add(validity)}
	return issueCertificate(dir, name, withHosts(template, hosts))
}

// MakeGateway is MakeMember for a gateway. Its certificate gives no access to a cluster.
func MakeGateway(dir, name string, hosts []string, validity time.Duration) error {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(validity)}
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	return issueCertificate(dir, name, withHosts(template, hosts))
}

func withHosts(template *x509.Certificate, hosts []string) *x509.Certificate {
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, h)
		}
	}
	return template
}

// MakeClient issues a client certificate. It writes NAME.crt and NAME.key into dir, which must
// contain a CA, and replaces an earlier pair.
func MakeClient(dir, name string, validity time.Duration) error {
	return issueCertificate(dir, name, &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(validity)})
}

func issueCertificate(dir, name string, template *x509.Certificate) error {
	if strings.EqualFold(name, "ca") || name != filepath.Base(name) {
		return fmt.Errorf("invalid certificate name %q: it must be a plain file name other than \"ca\"", name)
	}
	ca, err := readCA(dir)
	if err != nil {
		return err
	}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	if template.ExtKeyUsage == nil {
		template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	}
	return writeKeyPair(dir, name, template, &ca)
}

func readCA(dir string) (tls.Certificate, error) {
	cert, err := fileops.ReadSmall(filepath.Join(dir, AuthorityCert), fileops.MaxSettingsBytes)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := fileops.ReadSmall(filepath.Join(dir, AuthorityKey), fileops.MaxSettingsBytes)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}

// writeKeyPair generates a key and a certificate, signed by ca, or self-signed if ca is nil. It
// writes the certificate last, so that a process that reloads the files then finds a matching pair.
func writeKeyPair(dir, name string, template *x509.Certificate, ca *tls.Certificate) error {
	certFile := fileops.Output{Path: filepath.Join(dir, name+".crt"), Mode: 0o644}
	keyFile := fileops.Output{Path: filepath.Join(dir, name+".key")}

	// Only a certificate tells whose key lies beside it. A new CA replaces nothing.
	if ca != nil {
		certFile.Kind = "a certificate from a CA of dmt"
		certFile.IsKind = func(head []byte) bool { return isIssuedByDMT(head, ca.Leaf) }
	}
	if ca != nil && fileops.Size(certFile.Path) > 0 {
		keyFile.Kind = "a private key"
		keyFile.IsKind = func(head []byte) bool { return bytes.Contains(head, []byte("PRIVATE KEY-----")) }
	}

	// The key is written first, and must stay if its certificate does.
	_, certErr := certFile.Resolve()
	_, keyErr := keyFile.Resolve()
	if err := cmp.Or(certErr, keyErr); errors.Is(err, os.ErrExist) {
		return fmt.Errorf("%w, and may be in use: remove it, or choose another name or directory", err)
	} else if err != nil {
		return err
	}

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	template.NotBefore = time.Now().Add(-time.Hour) // allow for clock skew
	parent, signer := template, crypto.PrivateKey(key)
	if ca != nil {
		parent, signer = ca.Leaf, ca.PrivateKey
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		return err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	if err := keyFile.WriteBytes(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})); err != nil {
		return err
	}
	return certFile.WriteBytes(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

// isIssuedByDMT reports whether a PEM file begins with a certificate from ca, or from an earlier CA of "dmt cert".
func isIssuedByDMT(text []byte, ca *x509.Certificate) bool {
	block, _ := pem.Decode(text)
	if block == nil {
		return false
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	return err == nil && (bytes.Equal(cert.RawIssuer, ca.RawSubject) || strings.HasPrefix(cert.Issuer.CommonName, AuthorityNamePrefix))
}
