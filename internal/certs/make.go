package certs

import (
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
	"time"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
)

// What a directory of certificates holds beside those of members and clients.
const (
	AuthorityCert = "ca.crt"
	AuthorityKey  = "ca.key"
)

// authorityYears is how long an authority lasts. Replacing it takes new certificates for
// everybody.
const authorityYears = 10

// MakeAuthority writes the certificate and the key of a new authority into dir, and
// refuses where there is one.
func MakeAuthority(dir, name string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if _, err := os.Lstat(filepath.Join(dir, AuthorityKey)); !errors.Is(err, os.ErrNotExist) {
		return errors.Join(err, fmt.Errorf("%s holds an authority: a new one would make all its certificates worthless", dir))
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().AddDate(authorityYears, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	return write(dir, "ca", template, nil)
}

// MakeMember writes a certificate for the member that is dialled under the given hosts,
// names and IP addresses, as the files NAME.crt and NAME.key in the directory of an
// authority. It replaces an older one.
func MakeMember(dir, name string, hosts []string, lasts time.Duration) error {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name, OrganizationalUnit: []string{Member}}, NotAfter: time.Now().Add(lasts)}
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, h)
		}
	}
	return signed(dir, name, template)
}

// MakeClient is MakeMember for who only asks and counts.
func MakeClient(dir, name string, lasts time.Duration) error {
	return signed(dir, name, &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(lasts)})
}

func signed(dir, name string, template *x509.Certificate) error {
	if name == "ca" || name != filepath.Base(name) {
		return fmt.Errorf("%q cannot be the name of a file beside those of the authority", name)
	}
	ca, err := readAuthority(dir)
	if err != nil {
		return err
	}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	return write(dir, name, template, &ca)
}

func readAuthority(dir string) (tls.Certificate, error) {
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

// write makes a key and a certificate for it, signed by ca or by itself. The certificate
// is put in place last: whoever follows the files reads both again then.
func write(dir, name string, template *x509.Certificate, ca *tls.Certificate) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	template.NotBefore = time.Now().Add(-time.Hour) // clocks differ
	parent, by := template, crypto.PrivateKey(key)
	if ca != nil {
		parent, by = ca.Leaf, ca.PrivateKey
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), by)
	if err != nil {
		return err
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	if err := replace(filepath.Join(dir, name+".key"), "PRIVATE KEY", secret, 0o600); err != nil {
		return err
	}
	return replace(filepath.Join(dir, name+".crt"), "CERTIFICATE", der, 0o644)
}

// replace puts a file in place whole.
func replace(path, kind string, der []byte, mode os.FileMode) error {
	return fileops.Replace(path, mode, func(f *os.File) error {
		return pem.Encode(f, &pem.Block{Type: kind, Bytes: der})
	})
}
