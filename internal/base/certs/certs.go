// Package certs provides the TLS identities of members and clients. An identity comes from
// certificate files or from a shared secret, and is reloaded when its files change.
package certs

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/reload"
)

// Member is the organisational unit (OU) that marks a member's certificate. A certificate without
// it identifies a client.
const Member = "dmt member"

// handshakeTimeout limits the TLS handshake with a member that accepts connections but does not
// respond, such as a paused process.
const handshakeTimeout = 5 * time.Second

// Files holds the paths of a certificate, its key, and the CA that signed the peers' certificates.
// All are PEM files, and the CA file may hold several certificates. A client that authenticates
// with a token needs only the CA.
type Files struct{ Cert, Key, CA string }

// Given reports whether any of the paths is set.
func (f Files) Given() bool { return f != Files{} }

// Identity holds the trusted CA and, optionally, this process's certificate. It reloads its files at
// most once a second. If a reload fails, it keeps the last valid contents.
type Identity struct {
	files  Files
	usage  x509.ExtKeyUsage // that the certificate must permit
	loaded *reload.Value[credentials]
	// serverName, if set, is the name that a dialled member's certificate must have. If it is
	// empty, the certificate must match the dialled host name.
	serverName string

	memberHost atomic.Pointer[string] // this member's host name, which its certificate must match; nil for a client
}

type fileContents struct{ cert, key, ca string }

type credentials struct {
	chain  []*x509.Certificate // verified chain, from the leaf to the root
	cert   tls.Certificate
	caPool *x509.CertPool
}

// Open loads the files. It returns an error if the certificate does not verify against the CA,
// since no member would accept it.
func Open(f Files) (*Identity, error) {
	if f.CA == "" || (f.Cert == "") != (f.Key == "") {
		return nil, errors.New("give the CA (ca) together with a certificate and its key; a client with a token needs only the CA")
	}
	id := &Identity{files: f, usage: x509.ExtKeyUsageClientAuth}
	return id.initialLoad(id.parseCertificates)
}

// OpenServer is Open for a gateway, whose certificate identifies only a server.
func OpenServer(f Files) (*Identity, error) {
	if f.Cert == "" || f.Key == "" || f.CA == "" {
		return nil, errors.New("a gateway needs a certificate, its key and the CA that has signed it (cert, key, ca)")
	}
	id := &Identity{files: f, usage: x509.ExtKeyUsageServerAuth}
	return id.initialLoad(id.parseCertificates)
}

// initialLoad reads the files for the first time.
func (id *Identity) initialLoad(parse func(fileContents) (credentials, error)) (_ *Identity, err error) {
	id.loaded, err = reload.Open(reload.Source[credentials]{
		Paths: []string{id.files.Cert, id.files.Key, id.files.CA},
		Read: func(_ int, path string) (string, error) {
			text, err := fileops.ReadSmall(path, fileops.MaxSettingsBytes)
			return strings.TrimPrefix(string(text), "\ufeff"), err // a byte order mark would hide the first PEM block
		},
		Parse: func(texts []string) (credentials, error) { return parse(fileContents{texts[0], texts[1], texts[2]}) },
	})
	if err != nil {
		return nil, err
	}
	return id, nil
}

// currentCredentials returns the last valid contents of the files.
func (id *Identity) currentCredentials() credentials {
	creds, _ := id.loaded.Get() // Err reports the error
	return creds
}

func (id *Identity) parseCertificates(texts fileContents) (credentials, error) {
	ca, intermediates := x509.NewCertPool(), x509.NewCertPool()
	if !ca.AppendCertsFromPEM([]byte(texts.ca)) {
		return credentials{}, fmt.Errorf("%s: no certificate in PEM format found", id.files.CA)
	}
	if id.files.Cert == "" {
		return credentials{caPool: ca}, nil
	}
	cert, err := tls.X509KeyPair([]byte(texts.cert), []byte(texts.key))
	if err != nil {
		return credentials{}, fmt.Errorf("%s, %s: %w", id.files.Cert, id.files.Key, err)
	}
	for _, der := range cert.Certificate[1:] {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return credentials{}, fmt.Errorf("%s: %w", id.files.Cert, err)
		}
		intermediates.AddCert(c)
	}
	chains, err := cert.Leaf.Verify(x509.VerifyOptions{Roots: ca, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{id.usage}})
	if err != nil {
		return credentials{}, fmt.Errorf("verify %s against the CA in %s: %w", id.files.Cert, id.files.CA, err)
	}
	if host := id.memberHost.Load(); host != nil {
		if err := id.checkHost(cert.Leaf, *host); err != nil {
			return credentials{}, err
		}
	}
	lastToExpire := slices.MaxFunc(chains, func(a, b []*x509.Certificate) int { return chainExpiry(a).Compare(chainExpiry(b)) })
	return credentials{lastToExpire, cert, ca}, nil
}

// CheckMember returns an error if other members would not accept this certificate for a member at
// address. After a successful check, a reloaded certificate is used only if it passes the same
// check.
func (id *Identity) CheckMember(address string) error {
	if id.files.Cert == "" {
		return errors.New("a member needs a certificate and its key in addition to the CA (cert, key, ca)")
	}
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return err
	}
	leaf := id.currentCredentials().cert.Leaf
	if err := id.checkHost(leaf, host); err != nil {
		return err
	}
	id.memberHost.Store(&host)
	return nil
}

func (id *Identity) checkHost(leaf *x509.Certificate, host string) error {
	if !isMember(leaf) {
		return fmt.Errorf("%s: the certificate of %q has no organizational unit %q, so it is a client certificate; \"dmt cert member\" creates a member certificate", id.files.Cert, leaf.Subject.CommonName, Member)
	}
	if !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth) && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageAny) && len(leaf.ExtKeyUsage) > 0 {
		return fmt.Errorf("%s: the certificate's extended key usages lack server authentication, so no peer could connect to this member", id.files.Cert)
	}
	if err := leaf.VerifyHostname(host); err != nil {
		return fmt.Errorf("%s: the certificate must be valid for %s, the address of this member: %w; pass all of the member's names and addresses to \"dmt cert member HOST...\"", id.files.Cert, host, err)
	}
	return nil
}

// Err returns the error that prevents the current contents of the files from being used, or nil.
func (id *Identity) Err() error {
	_, err := id.loaded.Get()
	return err
}

// Chain returns this process's certificate, followed by its issuers up to the CA. If there are
// several valid chains, it returns the chain that expires last. The caller must not modify the
// result.
func (id *Identity) Chain() []*x509.Certificate { return id.currentCredentials().chain }

// Expiry returns the earliest expiry in Chain, which must not be empty.
func (id *Identity) Expiry() time.Time { return chainExpiry(id.Chain()) }

func chainExpiry(chain []*x509.Certificate) time.Time {
	return slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }).NotAfter
}

// ServerConfig returns the TLS configuration of a member's port. Its arguments are the identities from certificate
// files (Open), from a member secret and from a default secret. Any may be nil, and one secret stands in for the other.
// With certificate files, a client may connect without a certificate, but not with one from another CA.
func ServerConfig(certificates, secret, defaultSecret *Identity) *tls.Config {
	secrets := map[string]*Identity{secretServerName: cmp.Or(secret, defaultSecret), defaultServerName: cmp.Or(defaultSecret, secret)}
	forClient := func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		id, clientAuth := secrets[hello.ServerName], tls.RequireAndVerifyClientCert
		if id == nil {
			id, clientAuth = certificates, tls.VerifyClientCertIfGiven
		}
		if id == nil {
			// Respond like a port without TLS, so that the client does not blame its CA.
			_, err := hello.Conn.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
			return nil, cmp.Or(err, errors.New("this member has no certificate: connect without TLS"))
		}
		creds := id.currentCredentials()
		return &tls.Config{
			MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{creds.cert},
			ClientAuth: clientAuth, ClientCAs: creds.caPool,
			NextProtos: []string{"h2", "http/1.1"},
			// crypto/tls resumes a session only while its client certificate is valid under ClientCAs.
			SessionTicketsDisabled: id != certificates,
		}, nil
	}
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: forClient}
}

// Client returns a TLS configuration for dialling members. It presents the certificate that is
// current at each handshake, but trusts the CA that was loaded when Client was called.
func (id *Identity) Client() *tls.Config {
	config := &tls.Config{
		// A reverse proxy in front of the cluster may support only TLS 1.2. Members themselves
		// require TLS 1.3.
		MinVersion: tls.VersionTLS12,
		RootCAs:    id.currentCredentials().caPool,
	}
	if len(id.currentCredentials().cert.Certificate) > 0 {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			cert := id.currentCredentials().cert
			return &cert, nil
		}
	}
	return config
}

// Dial wraps dial so that its connections use TLS.
func (id *Identity) Dial(dial func(ctx context.Context, address string) (net.Conn, error)) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, address string) (net.Conn, error) {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return nil, err
		}
		config := id.Client()
		config.ServerName = cmp.Or(id.serverName, host)
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
		defer cancel()
		secure := tls.Client(conn, config)
		if err := secure.HandshakeContext(ctx); err != nil {
			_ = conn.Close() // the handshake error is the one to report
			return nil, fmt.Errorf("TLS handshake with %s: %w", address, err)
		}
		return secure, nil
	}
}

// IsMember reports whether a request came with the certificate of a member.
func IsMember(r *http.Request) bool {
	return r.TLS != nil && len(r.TLS.VerifiedChains) > 0 && isMember(r.TLS.VerifiedChains[0][0])
}

func isMember(c *x509.Certificate) bool { return slices.Contains(c.Subject.OrganizationalUnit, Member) }
