package upstream

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/reload"
)

// writeFile writes to path, or to a new file if path is empty, and returns the path.
func writeFile(t *testing.T, path, text string) string {
	t.Helper()
	if path == "" {
		path = filepath.Join(t.TempDir(), "file")
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestCredentials_FollowTheirFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged strings.Builder
		path := writeFile(t, "", "\ufeffone\r\n")
		echo := func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, `{"status":"success","data":%q}`, r.Header.Get("Authorization"))
		}
		bearer := startUpstream(t, Config{TokenFile: path, Logger: slog.New(slog.NewTextHandler(&logged, nil))}, echo)
		basic := startUpstream(t, Config{User: "me", PasswordFile: path}, echo)
		check := func(wantBearer, wantBasic string) {
			t.Helper()
			time.Sleep(reload.Interval)
			for c, want := range map[*Client]string{bearer: `"Bearer ` + wantBearer + `"`, basic: `"Basic ` + wantBasic + `"`} {
				if res, err := c.Call(t.Context(), "query", nil); err != nil || string(res.Data) != want {
					t.Errorf("Authorization = %s, %v, want %s", res.Data, err, want)
				}
			}
		}
		check("one", "bWU6b25l")
		writeFile(t, path, "")
		check("one", "bWU6b25l")
		os.Remove(path)
		check("one", "bWU6b25l")
		writeFile(t, path, "two")
		check("two", "bWU6dHdv")
		if n := strings.Count(logged.String(), "cannot reload"); n != 1 {
			t.Errorf("logged %d warnings, want 1:\n%s", n, &logged)
		}
	})
}

func TestCredentials_TLS(t *testing.T) {
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"status":"success","data":%d}`, len(r.TLS.PeerCertificates))
	}))
	srv.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.StartTLS()
	defer srv.Close()
	der, err := x509.MarshalPKCS8PrivateKey(srv.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	cert := writeFile(t, "", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw})))
	key := writeFile(t, "", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))

	_, err = newClient(t, Config{URL: srv.URL}).Call(t.Context(), "query", nil)
	wantError(t, err, 503, "unavailable", "--prometheus-upstream-ca")
	for want, cfg := range map[string]Config{
		"0": {URL: srv.URL, CAFile: cert},
		"1": {URL: srv.URL, CAFile: cert, CertFile: cert, KeyFile: key},
	} {
		if res, err := newClient(t, cfg).Call(t.Context(), "query", nil); err != nil || string(res.Data) != want {
			t.Errorf("the upstream saw %s client certificates, %v, want %s", res.Data, err, want)
		}
	}
}
