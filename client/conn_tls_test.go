package client

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
)

func TestTLS_ResumesUnlessTheCertificateCanChange(t *testing.T) {
	dir := t.TempDir()
	err := errors.Join(certs.CreateCA(dir, "test"), certs.MakeMember(dir, "m", []string{"127.0.0.1"}, time.Hour), certs.MakeClient(dir, "c", time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	open := func(name string) *certs.Identity {
		files := certs.Files{CA: filepath.Join(dir, certs.AuthorityCert)}
		if name != "" {
			files.Cert, files.Key = filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key")
		}
		id, err := certs.Open(files)
		if err != nil {
			t.Fatal(err)
		}
		return id
	}

	var didResume atomic.Bool
	_, handler := dmtv1connect.NewTrackerHandler(newFakeCluster())
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		didResume.Store(r.TLS.DidResume)
		w.Header().Set("Connection", "close")
		handler.ServeHTTP(w, r)
	}))
	server.TLS = certs.ServerConfig(open("m"), nil, nil)
	server.StartTLS()
	defer server.Close()

	for name, want := range map[string]bool{"": true, "c": false} {
		c, err := New([]string{server.URL}, Options{TLS: open(name).Client()})
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(c.Reach(t.Context()), c.Reach(t.Context())); err != nil || didResume.Load() != want {
			t.Errorf("certificate %q: resumed = %v, %v, want %v", name, didResume.Load(), err, want)
		}
		mustClose(t, c)
	}
}
