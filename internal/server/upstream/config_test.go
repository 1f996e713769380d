package upstream

import (
	"errors"
	"strings"
	"testing"
)

func TestNew_RejectsBadSettingsWithoutQuotingSecrets(t *testing.T) {
	const u = "https://" + address
	for _, tt := range []struct {
		cfg  Config
		want string
	}{
		{Config{}, "not a URL"},
		{Config{User: "me"}, "not set"},
		{Config{URL: "prometheus:9090"}, "not a URL"},
		{Config{URL: "me:hunter2@prometheus"}, "not a URL"},
		{Config{URL: "http://me:hunter2/x@prometheus"}, "percent-encoding"},
		{Config{URL: "http://me:12/hunter2@prometheus"}, "percent-encoding"},
		{Config{URL: "http://me:12#hunter2@prometheus"}, "percent-encode"},
		{Config{URL: u + "?token=hunter2"}, `"?"`},
		{Config{URL: u + "/api/v1/"}, "remove /api/v1"},
		{Config{URL: u + "/api/v1/query"}, "remove /api/v1"},
		{Config{URL: u, Timeout: -1}, "negative"},
		{Config{URL: u, TokenFile: "t", User: "me"}, "exclude each other"},
		{Config{URL: "http://me:hunter2@h", User: "me"}, "both"},
		{Config{URL: u, PasswordFile: "p"}, "needs --prometheus-upstream-user"},
		{Config{URL: u, User: "me:hunter2"}, "colon"},
		{Config{URL: u, KeyFile: "k"}, "needs both"},
		{Config{URL: "http://h", CAFile: "c"}, "https://"},
		{Config{URL: u, Headers: []string{"X-Key hunter2"}}, "Name: value"},
		{Config{URL: u, Headers: []string{"X-Key: hunter2\r\nX: y"}}, "Name: value"},
		{Config{URL: u, Headers: []string{"authorization: hunter2"}}, "-token-file"},
		{Config{URL: u, Headers: []string{"dmt-upstream-request: 0"}}, "set by dmt"},
		{Config{URL: u, TokenFile: "missing"}, "-token-file: open missing"},
		{Config{URL: u, TokenFile: writeFile(t, "", " \n")}, "empty"},
		{Config{URL: u, TokenFile: writeFile(t, "", "hunter2\nb")}, "one line"},
		{Config{URL: u, CAFile: writeFile(t, "", "hunter2")}, "no certificate"},
		{Config{URL: u, CertFile: writeFile(t, "", "a"), KeyFile: writeFile(t, "", "hunter2")}, "PEM"},
	} {
		_, err := New(tt.cfg)
		var e *SettingError
		if !errors.As(err, &e) || !strings.Contains(e.Error(), tt.want) || strings.Contains(e.Error(), "hunter2") {
			t.Errorf("New(%+v) = %v, want %q and no secret", tt.cfg, err, tt.want)
		}
	}
}

func TestConfig_CheckNotSelf(t *testing.T) {
	for _, tt := range []struct {
		url, own string
		self     bool
	}{
		{"http://127.0.0.1:7171/x", "127.0.0.1:7171", true},
		{"http://LOCALHOST:7171", "127.0.0.1:7171", true},
		{"http://[::1]:7171", ":7171", true},
		{"http://localhost:7171", "0.0.0.0:7171", true},
		{"https://dmt.example", "dmt.example:443", true},
		{"http://localhost:9090", "127.0.0.1:7171", false},
		{"http://127.0.0.2:7171", "127.0.0.1:7171", false},
		{"http://prometheus.example:7171", ":7171", false},
		{"http://localhost", "", false},
	} {
		if err := (Config{URL: tt.url}).CheckNotSelf(tt.own); (err != nil) != tt.self {
			t.Errorf("CheckNotSelf(%s) for %s = %v, want an error: %v", tt.own, tt.url, err, tt.self)
		}
	}
}

func TestConfig_Redact(t *testing.T) {
	for text, want := range map[string]string{
		"":                    "",
		"http://h:9090/p":     "http://h:9090/p",
		"http://me:s@h/p":     "http://xxxxx@h/p",
		"https://token@h":     "https://xxxxx@h",
		"http://me:a/b@c@h":   "http://xxxxx@h",
		"me:a://b@h":          "xxxxx@h",
		"http://me:a#b@h":     "http://xxxxx",
		"http://me:s@h?key=s": "http://xxxxx@h?xxxxx",
	} {
		if got := (Config{URL: text}).Redact("--url=" + text); got != "--url="+want {
			t.Errorf("Redact(--url=%s) = %s, want %s", text, got, want)
		}
	}
	cfg := Config{Headers: []string{"X-Scope-OrgID: a", "x-key:s", "malformed"}}
	if got, want := cfg.Redact(strings.Join(cfg.Headers, ",")), "X-Scope-OrgID: a,X-Key: xxxxx,xxxxx"; got != want {
		t.Errorf("Redact = %s, want %s", got, want)
	}
}
