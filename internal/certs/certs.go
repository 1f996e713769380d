// Package certs provides the TLS identities of members and clients. An identity comes
// from certificate files or from a shared secret, and follows changes to its files.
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
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
)

// Member is the organizational unit in the certificates of members. Who has it may speak
// to others as a member; anybody else is a client.
const Member = "dmt member"

// lookEvery is how often the files are looked at, at most. Less notices a renewal sooner.
const lookEvery = time.Second

// handshakeTimeout is for a member that accepts connections and then says nothing, as a
// process does that is paused.
const handshakeTimeout = 5 * time.Second

// Files name a certificate, its key, and the authority that signed those of all others.
// All are PEM; the authority may be several certificates. A client that proves who it is
// by a token needs the authority only.
type Files struct{ Cert, Key, CA string }

// Given reports whether any of them is named.
func (f Files) Given() bool { return f != Files{} }

// Pair is a certificate of this process, if it has one, and the authority that it trusts. It follows the
// files: each connection has what they held a second before, or what could last be read.
type Pair struct {
	files      Files
	parse      func(fileTexts) (held, error)
	serverName string // replaces the host name of every member, if set

	mu     sync.Mutex // guards what follows
	looked time.Time
	texts  fileTexts // as last read
	held   held
	err    error  // of the last try
	host   string // of the member that it is for, empty for a client
}

type fileTexts struct{ cert, key, ca string }

type held struct {
	chain []*x509.Certificate // verified, from the leaf to the root
	cert  tls.Certificate
	ca    *x509.CertPool
}

// Open reads the files, and refuses those that no other member would accept.
func Open(f Files) (*Pair, error) {
	if f.CA == "" || (f.Cert == "") != (f.Key == "") {
		return nil, errors.New("give the authority (ca) alone, for who has a token, or together with a certificate and its key")
	}
	p := &Pair{files: f}
	p.parse = p.parseCertificates
	return p.load()
}

// load reads the files for the first time.
func (p *Pair) load() (*Pair, error) {
	if p.now(); p.err != nil {
		return nil, p.err
	}
	return p, nil
}

// now returns what the files hold.
func (p *Pair) now() held {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.looked) < lookEvery {
		return p.held
	}
	p.looked = time.Now()
	texts := [3]string{p.texts.cert, p.texts.key, p.texts.ca}
	for i, name := range []string{p.files.Cert, p.files.Key, p.files.CA} {
		if name == "" || p.held.ca != nil && fileops.IsStream(name) {
			continue
		}
		text, err := fileops.ReadSmall(name, fileops.MaxSettingsBytes)
		if err != nil {
			p.err = err
			return p.held
		}
		texts[i] = strings.TrimPrefix(string(text), "\ufeff") // which hides the first block
	}
	// Retry after an error: a certificate that was not yet valid may be by now.
	if read := (fileTexts{texts[0], texts[1], texts[2]}); read != p.texts || p.err != nil || p.held.ca == nil {
		p.texts = read
		var next held
		if next, p.err = p.parse(read); p.err == nil {
			p.held = next
		}
	}
	return p.held
}

func (p *Pair) parseCertificates(texts fileTexts) (held, error) {
	ca, between := x509.NewCertPool(), x509.NewCertPool()
	if !ca.AppendCertsFromPEM([]byte(texts.ca)) {
		return held{}, fmt.Errorf("%s: no certificate in PEM", p.files.CA)
	}
	if p.files.Cert == "" {
		return held{ca: ca}, nil
	}
	cert, err := tls.X509KeyPair([]byte(texts.cert), []byte(texts.key))
	if err != nil {
		return held{}, fmt.Errorf("%s, %s: %w", p.files.Cert, p.files.Key, err)
	}
	for _, der := range cert.Certificate[1:] {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return held{}, fmt.Errorf("%s: %w", p.files.Cert, err)
		}
		between.AddCert(c)
	}
	chains, err := cert.Leaf.Verify(x509.VerifyOptions{Roots: ca, Intermediates: between, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	if err != nil {
		return held{}, fmt.Errorf("%s, by the authority in %s: %w", p.files.Cert, p.files.CA, err)
	}
	if p.host != "" {
		if err := p.checkHost(cert.Leaf, p.host); err != nil {
			return held{}, err
		}
	}
	longest := slices.MaxFunc(chains, func(a, b []*x509.Certificate) int { return chainExpiry(a).Compare(chainExpiry(b)) })
	return held{longest, cert, ca}, nil
}

// CheckMember says why others would not take this process for the member at an address.
// If they would, a new certificate is only used when they still do.
func (p *Pair) CheckMember(address string) error {
	if p.files.Cert == "" {
		return errors.New("a member needs a certificate and its key beside the authority (cert, key, ca)")
	}
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return err
	}
	leaf := p.now().cert.Leaf
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.checkHost(leaf, host); err != nil {
		return err
	}
	p.host = host
	return nil
}

func (p *Pair) checkHost(leaf *x509.Certificate, host string) error {
	if !isMember(leaf) {
		return fmt.Errorf("%s: the certificate of %q has no organizational unit %q, so that it is a client's; \"dmt cert member\" makes one for a member", p.files.Cert, leaf.Subject.CommonName, Member)
	}
	if !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth) && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageAny) && len(leaf.ExtKeyUsage) > 0 {
		return fmt.Errorf("%s: its extended key usages lack server authentication, so that nobody would dial this member", p.files.Cert)
	}
	if err := leaf.VerifyHostname(host); err != nil {
		return fmt.Errorf("%s: others dial this member at %s: %w; \"dmt cert member HOST...\" takes all its names and addresses", p.files.Cert, host, err)
	}
	return nil
}

// Err returns why the current contents of the files are not in use, or nil.
func (p *Pair) Err() error {
	p.now()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}

// Chain returns the certificate of Files.Cert and its issuers. Of several valid chains
// it returns the one that expires last. The caller must not modify it.
func (p *Pair) Chain() []*x509.Certificate { return p.now().chain }

// Expiry returns the earliest expiry in Chain, which must not be empty.
func (p *Pair) Expiry() time.Time { return chainExpiry(p.Chain()) }

func chainExpiry(chain []*x509.Certificate) time.Time {
	return slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }).NotAfter
}

// ServerConfig returns the configuration of a member's port, given the results of Open
// and OpenSecret; one of them may be nil. Clients may connect without a certificate, but not
// with one of another CA.
func ServerConfig(certificates, secret *Pair) *tls.Config {
	forClient := func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		p, clientAuth := certificates, tls.VerifyClientCertIfGiven
		if p == nil || secret != nil && hello.ServerName == secretServerName {
			p, clientAuth = secret, tls.RequireAndVerifyClientCert
		}
		h := p.now()
		return &tls.Config{
			MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{h.cert},
			ClientAuth: clientAuth, ClientCAs: h.ca,
			NextProtos: []string{"h2", "http/1.1"},
			// Verify each connection against the current CA.
			SessionTicketsDisabled: true,
		}, nil
	}
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: forClient}
}

// Client returns what a client dials with. It shows the certificate of the moment, and
// trusts the authority that there was when it was made.
func (p *Pair) Client() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, // for reverse proxies; members accept only 1.3
		RootCAs:    p.now().ca,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			cert := p.now().cert // without any, one that is empty says so
			return &cert, nil
		},
	}
}

// Dial returns dial with TLS on top.
func (p *Pair) Dial(dial func(ctx context.Context, address string) (net.Conn, error)) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, address string) (net.Conn, error) {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return nil, err
		}
		config := p.Client()
		config.ServerName = cmp.Or(p.serverName, host)
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
		defer cancel()
		secure := tls.Client(conn, config)
		if err := secure.HandshakeContext(ctx); err != nil {
			_ = conn.Close() // the first error says more
			return nil, fmt.Errorf("TLS with %s: %w", address, err)
		}
		return secure, nil
	}
}

// IsMember reports whether a request came with the certificate of a member.
func IsMember(r *http.Request) bool {
	return r.TLS != nil && len(r.TLS.VerifiedChains) > 0 && isMember(r.TLS.VerifiedChains[0][0])
}

func isMember(c *x509.Certificate) bool { return slices.Contains(c.Subject.OrganizationalUnit, Member) }
