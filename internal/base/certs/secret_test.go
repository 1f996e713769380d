package certs

import (
	"crypto/ed25519"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/reload"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

var secretA, secretB = strings.Repeat("a", 32), strings.Repeat("b", 32)

// Members of different releases must derive the same key.
func TestSecret_KeyIsPinned(t *testing.T) {
	for _, text := range []string{secretA, " " + secretA + "\r\n\r\n", secretA + "\n" + secretB} {
		h, err := parseSecrets(text)
		if err != nil {
			t.Fatal(err)
		}
		const want = "1dec663ce35e9d7f48a0c3f4588b99c53ba2fc20c2fb0cdbfe202ff9734a6fbc"
		if got := hex.EncodeToString(h.cert.PrivateKey.(ed25519.PrivateKey).Seed()); got != want {
			t.Errorf("seed of %q = %s, want %s", text, got, want)
		}
	}
}

func TestOpenSecret_Invalid(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	for _, text := range []string{"", "\n", secretA[1:], "secret: " + secretA, strings.Repeat("a\x00", 32), strings.Repeat(secretA+"\n", 3)} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := OpenSecret(path); err == nil || strings.Contains(err.Error(), secretA[1:]) {
			t.Errorf("OpenSecret(%q) = %v, want an error without the text", text, err)
		}
	}
}

func TestSecret_BothPeersMustShareIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		write := func(path, text string) {
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		open := func() *Identity {
			path := filepath.Join(t.TempDir(), "secret")
			write(path, secretA)
			p, err := OpenSecret(path)
			if err != nil {
				t.Fatal(err)
			}
			return p
		}
		dialer, server := open(), open()
		var network memnet.Network
		l, err := network.Listen("127.0.0.1:1")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		l = tls.NewListener(l, ServerConfig(nil, server, nil))
		f := func(dialerText, serverText string, want bool) {
			t.Helper()
			write(dialer.files.Key, dialerText)
			write(server.files.Key, serverText)
			time.Sleep(reload.Interval)
			accepted := make(chan error)
			go func() {
				conn, err := l.Accept()
				if err == nil {
					err = conn.(*tls.Conn).Handshake()
					conn.Close()
				}
				accepted <- err
			}()
			conn, err := dialer.Dial(network.Dial)(t.Context(), "127.0.0.1:1")
			if err == nil {
				_, err = io.ReadAll(conn)
				conn.Close()
			}
			if err = errors.Join(err, <-accepted); (err == nil) != want {
				t.Errorf("%q dials %q: %v, want success: %v", dialerText, serverText, err, want)
			}
		}
		ab, ba := secretA+"\n"+secretB, secretB+"\n"+secretA
		f(secretA, secretA, true)
		f(secretA, secretB, false)
		f(ab, secretB, false) // only the server rejects its peer
		f(secretB, ab, false) // only the dialer rejects its peer
		f(ab, ba, true)
		f(secretB, ba, true)
		f(secretB, "", true) // the last valid contents stay in use
		if server.Err() == nil {
			t.Error("Err() = nil for an empty file")
		}
	})
}
