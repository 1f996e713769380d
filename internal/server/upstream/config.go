package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"
)

// DefaultTimeout is the default limit on the duration of a call. It is half the timeout of a PromQL
// request, so that the caller gets an error that names the upstream as the cause. A smaller value
// would fail slow queries.
const DefaultTimeout = 30 * time.Second

// Config holds the operator's settings. Only URL is required.
type Config struct {
	// URL is the address of the upstream without /api/v1. It may have a path
	// prefix, and a user and password for basic auth.
	URL string

	// IsSource makes errors speak of the source of "dmt import", whose URL is an argument and no flag.
	IsSource bool

	// TokenFile is the path of a file with a bearer token. It cannot be combined with basic auth.
	TokenFile string

	// User and PasswordFile are for basic auth.
	User, PasswordFile string

	// CAFile replaces the system's CA certificates. CertFile and KeyFile hold a client certificate
	// and its key. All three are PEM files.
	CAFile, CertFile, KeyFile string

	// Headers are added to every request. Each has the form "Name: value".
	Headers []string

	// Timeout limits a call, including its time in the queue. Zero means DefaultTimeout.
	Timeout time.Duration

	// Dial opens connections. If it is nil, a net.Dialer is used.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// Logger receives warnings about credential files. If it is nil, they are discarded.
	Logger *slog.Logger

	// Observe receives the result and duration of every call. It may be nil.
	Observe func(Result, time.Duration)
}

// SettingError reports an invalid setting. It never quotes a secret.
type SettingError struct {
	Suffix string // part of the flag's name after --prometheus-upstream, such as "-ca"
	Err    error
}

func (e *SettingError) Error() string {
	return fmt.Sprintf("--prometheus-upstream%s: %v", e.Suffix, e.Err)
}

func (e *SettingError) Unwrap() error { return e.Err }

func settingErrorf(suffix, format string, args ...any) error {
	return &SettingError{suffix, fmt.Errorf(format, args...)}
}

// Check returns a *SettingError if the settings are malformed or contradict each
// other. It reads no file. The zero Config, which means no upstream, is valid.
func (c Config) Check() error {
	hasTLSFiles := cmp.Or(c.CAFile, c.CertFile, c.KeyFile) != ""
	if c.URL == "" {
		if hasTLSFiles || c.HasCredentials() {
			return settingErrorf("", "the URL is not set, but other upstream settings are; set the upstream's URL, or remove those settings")
		}
		return nil
	}
	u, err := parseURL(c.URL)
	if err != nil {
		return &SettingError{"", err}
	}
	switch {
	case c.Timeout < 0:
		return settingErrorf("-timeout", "%v is negative", c.Timeout)
	case c.TokenFile != "" && (u.User != nil || c.User != "" || c.PasswordFile != ""):
		return settingErrorf("-token-file", "a bearer token and basic auth exclude each other; remove one")
	case u.User != nil && (c.User != "" || c.PasswordFile != ""):
		return settingErrorf("", "basic auth is set both in the URL and in other settings; remove it from the URL")
	case c.PasswordFile != "" && c.User == "":
		return settingErrorf("-password-file", "needs --prometheus-upstream-user")
	case strings.Contains(c.User, ":"):
		return settingErrorf("-user", "the user name contains a colon; put the password in --prometheus-upstream-password-file")
	case (c.CertFile == "") != (c.KeyFile == ""):
		return settingErrorf("-cert", "a client certificate needs both --prometheus-upstream-cert and --prometheus-upstream-key")
	case hasTLSFiles && u.Scheme != "https":
		return settingErrorf("", "a CA or client certificate is set, but the URL does not begin with https://")
	}
	_, err = parseHeaders(c.Headers)
	return err
}

// HasCredentials reports whether requests carry anything that may grant access.
func (c Config) HasCredentials() bool {
	return cmp.Or(c.TokenFile, c.User, c.PasswordFile, c.CertFile) != "" || len(c.Headers) > 0 || strings.Contains(c.URL, "@")
}

// parseURL parses and validates the upstream's URL. Its errors never quote the URL, because any
// part of a malformed URL may be a password.
func parseURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || strings.Contains(u.Path, "@"):
		return nil, errors.New("not a URL like http://prometheus:9090; special characters in a password need percent-encoding")
	case strings.ContainsAny(text, "?#"):
		return nil, errors.New(`the URL has a "?" or "#"; give only the address and a path prefix, and percent-encode a password`)
	case strings.Contains(u.Path+"/", "/api/v1/query/") || strings.HasSuffix(strings.TrimRight(u.Path, "/"), "/api/v1"):
		return nil, errors.New("remove /api/v1 and anything after it from the URL; dmt appends it")
	}
	return u, nil
}

// reservedHeaders cannot be configured, because the Client or net/http sets them.
var reservedHeaders = []string{
	"Accept", "Accept-Encoding", "Connection", "Content-Encoding", "Content-Length", "Content-Type", "Host", "Transfer-Encoding", "Upgrade", loopHeader,
}

func parseHeaders(lines []string) (http.Header, error) {
	header := make(http.Header)
	for i, line := range lines {
		name, value, ok := splitHeader(line)
		switch {
		case !ok:
			return nil, settingErrorf("-header", `header %d is not of the form "Name: value"; commas separate headers`, i+1)
		case name == "Authorization":
			return nil, settingErrorf("-header", "set Authorization with --prometheus-upstream-token-file or --prometheus-upstream-user")
		case slices.Contains(reservedHeaders, name):
			return nil, settingErrorf("-header", "the header %s is set by dmt; remove it", name)
		}
		header.Add(name, value)
	}
	return header, nil
}

// splitHeader returns the canonical name and the value of "Name: value".
func splitHeader(line string) (name, value string, ok bool) {
	name, value, _ = strings.Cut(line, ":")
	name, value = strings.TrimSpace(name), strings.TrimSpace(value)
	const nameCharacters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_."
	ok = name != "" && strings.Trim(name, nameCharacters) == "" && value != "" && !strings.ContainsFunc(value, isControl)
	return http.CanonicalHeaderKey(name), value, ok
}

func isControl(r rune) bool { return r < ' ' || r == 0x7f }

// CheckNotSelf returns a *SettingError if the URL points at one of the member's own host:port
// addresses. It does not resolve host names. IsForwarded detects the loops that this check misses.
func (c Config) CheckNotSelf(addresses ...string) error {
	u, err := parseURL(c.URL)
	if err != nil {
		return &SettingError{"", err}
	}
	port := cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme])
	for _, address := range addresses {
		ownHost, ownPort, err := net.SplitHostPort(address)
		if err == nil && ownPort == port && pointsAtOwnHost(u.Hostname(), ownHost) {
			return settingErrorf("", "%s is this member's own address; give the URL of your Prometheus", u.Host)
		}
	}
	return nil
}

// pointsAtOwnHost reports whether the upstream's host name refers to this member, which listens on
// ownHost.
func pointsAtOwnHost(host, ownHost string) bool {
	normalize := func(h string) string {
		if h = strings.TrimSuffix(strings.ToLower(h), "."); h == "localhost" {
			return "127.0.0.1"
		}
		return cmp.Or(h, "0.0.0.0")
	}
	host, ownHost = normalize(host), normalize(ownHost)
	ip, _ := netip.ParseAddr(host) // a host name gives the zero Addr, which is neither loopback nor unspecified
	ownIP, _ := netip.ParseAddr(ownHost)
	return host == ownHost || ownIP.IsUnspecified() && (ip.IsLoopback() || ip.IsUnspecified())
}

// redactedText is the placeholder for a secret, as in url.URL.Redacted.
const redactedText = "xxxxx"

// RedactURL hides the user, password and query of a URL, which may be malformed.
// The user is hidden because some services expect a token there.
func RedactURL(text string) string {
	var scheme string
	if s, rest, ok := strings.Cut(text, "://"); ok && !strings.ContainsAny(s, ":@?#") {
		scheme, text = s+"://", rest
	}
	at, query := strings.LastIndexByte(text, '@'), strings.IndexAny(text, "?#")
	if 0 <= query && query < at {
		return scheme + redactedText
	}
	if query >= 0 {
		text = text[:query+1] + redactedText
	}
	if at >= 0 {
		text = redactedText + text[at:]
	}
	return scheme + text
}

// tenantHeader names the tenant in Mimir and Cortex. It is the only configured header whose value
// is not treated as a secret.
const tenantHeader = "X-Scope-Orgid"

// RedactHeader hides the value in "Name: value", unless the header is X-Scope-OrgID, which names a
// tenant.
func RedactHeader(line string) string {
	switch name, _, ok := splitHeader(line); {
	case !ok:
		return redactedText
	case name == tenantHeader:
		return line
	default:
		return name + ": " + redactedText
	}
}

// Redact hides the secrets of URL and Headers in a text that quotes these settings,
// such as a command line.
func (c Config) Redact(text string) string {
	if c.URL != "" {
		text = strings.ReplaceAll(text, c.URL, RedactURL(c.URL))
	}
	for _, line := range c.Headers {
		text = strings.ReplaceAll(text, line, RedactHeader(line))
	}
	return text
}
