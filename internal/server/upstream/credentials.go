package upstream

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
)

const (
	// reloadInterval is the minimum time between two reads of the credential files. A smaller value
	// notices a rotation sooner, at the cost of more reads.
	reloadInterval = time.Second

	// connectTimeout limits a dial and a TLS handshake. A smaller value reports a dead upstream
	// sooner, but may fail on a lossy network.
	connectTimeout = 5 * time.Second

	// idleTimeout is the time after which an unused connection is closed. It is longer than the
	// usual refresh interval of a dashboard.
	idleTimeout = 90 * time.Second

	// maxHeaderBytes bounds the header of a response.
	maxHeaderBytes = 64 << 10
)

// credentials holds the request headers and the transport built from one version of the credential
// files. It is immutable.
type credentials struct {
	header    http.Header
	transport *http.Transport
	secrets   []string // passwords and tokens to hide if the upstream echoes them in a message, longest first
}

// redactSecrets hides the secrets in a message from the upstream, which may have echoed the
// request.
func (c *credentials) redactSecrets(text string) string {
	for _, s := range c.secrets {
		text = strings.ReplaceAll(text, s, redactedText)
	}
	return text
}

// credentialFileContents holds the contents of the credential files.
type credentialFileContents struct{ token, password, ca, cert, key string }

// credentialLoader reloads the credential files when they change. While they are unusable, for
// example during a rotation, it keeps the previous credentials.
type credentialLoader struct {
	cfg         Config
	urlUserinfo *url.Userinfo // user and password from the URL, or nil

	mu              sync.Mutex // guards the fields below
	loadedAt        time.Time
	fileContents    credentialFileContents
	current         *credentials
	isReloadFailing bool // the last reload failed, and its error was logged
}

// currentCredentials returns the credentials for the next call. It reloads their files at most once
// per reloadInterval. The credentials must have been loaded successfully once before.
func (l *credentialLoader) currentCredentials() *credentials {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.loadedAt) >= reloadInterval {
		err := l.load()
		if err != nil && !l.isReloadFailing {
			l.cfg.Logger.Warn("cannot reload the credentials of the upstream Prometheus; keeping the previous ones", "error", err)
		}
		l.isReloadFailing = err != nil
	}
	return l.current
}

func (l *credentialLoader) closeIdleConnections() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.current.transport.CloseIdleConnections()
}

// load reads the credential files, and rebuilds the credentials if they have changed. The caller
// must hold mu, unless l is not yet shared.
func (l *credentialLoader) load() error {
	l.loadedAt = time.Now()
	contents, err := l.readFiles()
	if err != nil || l.current != nil && contents == l.fileContents {
		return err
	}
	next := &credentials{}
	if next.header, next.secrets, err = l.buildHeader(contents); err != nil {
		return err
	}
	if next.transport, err = l.buildTransport(contents); err != nil {
		return err
	}
	if l.current != nil {
		l.current.transport.CloseIdleConnections()
	}
	l.fileContents, l.current = contents, next
	return nil
}

func (l *credentialLoader) readFiles() (credentialFileContents, error) {
	contents := l.fileContents
	for _, f := range []struct {
		suffix, path string
		text         *string
		limitBytes   int64
	}{
		{"-token-file", l.cfg.TokenFile, &contents.token, fileops.MaxSecretBytes},
		{"-password-file", l.cfg.PasswordFile, &contents.password, fileops.MaxSecretBytes},
		{"-ca", l.cfg.CAFile, &contents.ca, fileops.MaxSettingsBytes},
		{"-cert", l.cfg.CertFile, &contents.cert, fileops.MaxSettingsBytes},
		{"-key", l.cfg.KeyFile, &contents.key, fileops.MaxSettingsBytes},
	} {
		if f.path == "" {
			continue
		}
		if l.current != nil && fileops.IsStream(f.path) {
			continue
		}
		content, err := fileops.ReadSmall(f.path, f.limitBytes)
		if err != nil {
			return credentialFileContents{}, &SettingError{f.suffix, err}
		}
		if *f.text = strings.TrimSpace(strings.TrimPrefix(string(content), "\ufeff")); *f.text == "" {
			return credentialFileContents{}, settingErrorf(f.suffix, "%s is empty", f.path)
		}
	}
	return contents, nil
}

// buildHeader returns the HTTP headers to send with every request, and the secrets that they
// contain.
func (l *credentialLoader) buildHeader(contents credentialFileContents) (header http.Header, secrets []string, err error) {
	if header, err = parseHeaders(l.cfg.Headers); err != nil {
		return nil, nil, err
	}
	for name, values := range header {
		if name != tenantHeader {
			secrets = append(secrets, values...)
		}
	}
	user, password := l.cfg.User, contents.password
	if l.urlUserinfo != nil {
		user = l.urlUserinfo.Username()
		password, _ = l.urlUserinfo.Password()
	}
	switch {
	case strings.ContainsFunc(contents.token, isControl):
		return nil, nil, settingErrorf("-token-file", "%s must have only the token, on one line", l.cfg.TokenFile)
	case contents.token != "":
		header.Set("Authorization", "Bearer "+contents.token)
		secrets = append(secrets, contents.token)
	case user != "" || password != "":
		encoded := base64.StdEncoding.EncodeToString([]byte(user + ":" + password))
		header.Set("Authorization", "Basic "+encoded)
		secrets = append(secrets, encoded, cmp.Or(password, user))
	}
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	header.Set("User-Agent", cmp.Or(header.Get("User-Agent"), "dmt"))
	header.Set("Accept", "application/json")
	header.Set(loopHeader, "1")
	return header, secrets, nil
}

// buildTransport returns a transport that uses only HTTP/1.1, where cancelling a call closes its
// connection. With HTTP/2, later calls would reuse a dead connection.
func (l *credentialLoader) buildTransport(contents credentialFileContents) (*http.Transport, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if contents.ca != "" {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM([]byte(contents.ca)) {
			return nil, settingErrorf("-ca", "%s has no certificate in PEM", l.cfg.CAFile)
		}
	}
	if contents.cert != "" {
		cert, err := tls.X509KeyPair([]byte(contents.cert), []byte(contents.key))
		if err != nil {
			return nil, settingErrorf("-cert", "%s, %s: %w", l.cfg.CertFile, l.cfg.KeyFile, err)
		}
		config.Certificates = []tls.Certificate{cert}
	}
	return &http.Transport{
		// A dial can outlive the call that started it, so it needs its own timeout.
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, connectTimeout)
			defer cancel()
			return l.cfg.Dial(ctx, network, address)
		},
		MaxConnsPerHost: maxConcurrentCalls, MaxIdleConnsPerHost: maxConcurrentCalls, IdleConnTimeout: idleTimeout,
		TLSClientConfig: config, TLSHandshakeTimeout: connectTimeout,
		MaxResponseHeaderBytes: maxHeaderBytes,
	}, nil
}
