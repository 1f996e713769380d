package certs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func newCA(t *testing.T) (dir string) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "certs")
	if err := CreateCA(dir, "test"); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestIssue_NeverReplacesTheCA(t *testing.T) {
	dir := newCA(t)
	readKey := func() string {
		key, err := os.ReadFile(filepath.Join(dir, AuthorityKey))
		if err != nil {
			t.Fatal(err)
		}
		return string(key)
	}
	before := readKey()

	if err := CreateCA(dir, "second"); err == nil {
		t.Error("CreateCA in the directory of a CA = nil, want an error")
	}
	for name, isValid := range map[string]bool{"client": true, "ca": false, "./ca": false, "../outside": false} {
		if err := MakeClient(dir, name, time.Hour); (err == nil) != isValid {
			t.Errorf("MakeClient(%q) = %v, want success: %v", name, err, isValid)
		}
	}

	if readKey() != before {
		t.Error("the key of the CA has changed")
	}
}

func TestOpenServer_NeedsAllThreeFiles(t *testing.T) {
	dir := newCA(t)
	if err := MakeGateway(dir, "gateway", []string{"localhost"}, time.Hour); err != nil {
		t.Fatal(err)
	}
	cert := filepath.Join(dir, "gateway.crt")
	key := filepath.Join(dir, "gateway.key")
	ca := filepath.Join(dir, AuthorityCert)

	if _, err := OpenServer(Files{Cert: cert, Key: key, CA: ca}); err != nil {
		t.Errorf("OpenServer with all files = %v, want nil", err)
	}
	for _, files := range []Files{{CA: ca}, {Key: key, CA: ca}, {Cert: cert, CA: ca}, {Cert: cert, Key: key}} {
		_, err := OpenServer(files)
		if err == nil || !strings.Contains(err.Error(), "a gateway needs a certificate") {
			t.Errorf("OpenServer(%+v) = %v, want an error that lists the required files", files, err)
		}
	}
}
