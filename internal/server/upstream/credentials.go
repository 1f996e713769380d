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
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/reload"
)

const (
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

	files     *reload.Value[*credentials]
	transport atomic.Pointer[http.Transport] // of the latest credentials
}

// currentCredentials returns the credentials for the next call. It needs a successful call of load.
func (l *credentialLoader) currentCredentials() *credentials {
	current, _ := l.files.Get() // OnFailure has logged any error
	return current
}

func (l *credentialLoader) closeIdleConnections() { l.transport.Load().CloseIdleConnections() }

// load reads the credential files for the first time.
func (l *credentialLoader) load() (err error) {
	const secret, pem = fileops.MaxSecretBytes, fileops.MaxSettingsBytes
	settings := []struct {
		suffix     string
		limitBytes int64
	}{{"-token-file", secret}, {"-password-file", secret}, {"-ca", pem}, {"-cert", pem}, {"-key", pem}}
	l.files, err = reload.Open(reload.Source[*credentials]{
		Paths: []string{l.cfg.TokenFile, l.cfg.PasswordFile, l.cfg.CAFile, l.cfg.CertFile, l.cfg.KeyFile},
		Read: func(i int, path string) (string, error) {
			content, err := fileops.ReadSmall(path, settings[i].limitBytes)
			if err != nil {
				return "", &SettingError{settings[i].suffix, err}
			}
			if text := strings.TrimSpace(strings.TrimPrefix(string(content), "\ufeff")); text != "" {
				return text, nil
			}
			return "", settingErrorf(settings[i].suffix, "%s is empty", path)
		},
		Parse: l.buildCredentials,
		OnFailure: func(err error) {
			l.cfg.Logger.Warn("cannot reload the credentials of the upstream Prometheus; keeping the previous ones", "error", err)
		},
	})
	return err
}

// buildCredentials returns new credentials, and closes the idle connections of the previous ones.
func (l *credentialLoader) buildCredentials(texts []string) (next *credentials, err error) {
	contents := credentialFileContents{token: texts[0], password: texts[1], ca: texts[2], cert: texts[3], key: texts[4]}
	next = &credentials{}
	if next.header, next.secrets, err = l.buildHeader(contents); err != nil {
		return nil, err
	}
	if next.transport, err = l.buildTransport(contents); err != nil {
		return nil, err
	}
	if previous := l.transport.Swap(next.transport); previous != nil {
		previous.CloseIdleConnections()
	}
	return next, nil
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
		MaxConnsPerHost:     maxConcurrentCalls + 1, // one is for pings
		MaxIdleConnsPerHost: maxConcurrentCalls, IdleConnTimeout: idleTimeout,
		TLSClientConfig: config, TLSHandshakeTimeout: connectTimeout,
		MaxResponseHeaderBytes: maxHeaderBytes,
	}, nil
}
