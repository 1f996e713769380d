package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// The units restart a service after exit code 1, which helps if the clock was behind, but not if a certificate has expired.
func TestCertificates_OnlyServicesFailIfNotYetValid(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	valid := time.Now().Add(-day)
	early := time.Now().Add(day)
	expired := time.Now().Add(-3 * day)

	for _, c := range []struct {
		name                   string
		ca, intermediate, leaf time.Time
		wantOfService          int
	}{
		{"all early", early, early, early, cli.ExitFailure},
		{"early leaf", valid, valid, early, cli.ExitFailure},
		{"early intermediate", valid, early, valid, cli.ExitFailure},
		{"early CA", early, valid, valid, cli.ExitFailure},
		{"expired leaf", valid, valid, expired, cli.ExitUsage},
		{"expired intermediate", valid, expired, valid, cli.ExitUsage},
		{"expired CA", expired, valid, valid, cli.ExitUsage},
	} {
		flags := writeChain(t, 2*day, c.ca, c.intermediate, c.leaf)
		for command, want := range map[string]int{
			"serve":                            c.wantOfService,
			"gateway --cluster eu=127.0.0.1:1": c.wantOfService,
			"agent --statsd 127.0.0.1:0":       c.wantOfService,
			"status":                           cli.ExitUsage,
			"add m 1 --node n":                 cli.ExitUsage,
		} {
			args := append(strings.Fields(command+" --addr 127.0.0.1:0"), flags...)
			var stderr lineBuffer
			got := run(t.Context(), args, cli.Streams{In: strings.NewReader(""), Out: io.Discard, Err: &stderr})
			if got != want || !strings.Contains(stderr.String(), "not yet valid") {
				t.Errorf("%s: dmt %s: exit code %d, want %d and the certificate's validity as the cause:\n%s", c.name, command, got, want, &stderr)
			}
		}
	}
}

// writeChain writes a chain of certificates that begin at the given times, from the CA to the leaf. It returns the
// flags that name the files.
func writeChain(t *testing.T, lifetime time.Duration, starts ...time.Time) []string {
	var (
		parent *x509.Certificate
		signer ed25519.PrivateKey
		ca     []byte
		chain  []byte
	)
	for i, start := range starts {
		public, key, err := ed25519.GenerateKey(rand.Reader)
		check(t, err)
		template := &x509.Certificate{
			Subject: pkix.Name{CommonName: fmt.Sprint("level ", i)}, NotBefore: start, NotAfter: start.Add(lifetime),
			IsCA: i < len(starts)-1, BasicConstraintsValid: true,
		}
		if i == 0 {
			parent, signer = template, key
		}
		der, err := x509.CreateCertificate(rand.Reader, template, parent, public, signer)
		check(t, err)
		parent, signer = template, key

		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
		if i == 0 {
			ca = text
		} else {
			chain = append(text, chain...)
		}
	}
	der, err := x509.MarshalPKCS8PrivateKey(signer)
	check(t, err)
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})

	var flags []string
	dir := t.TempDir()
	for name, text := range map[string][]byte{"ca": ca, "cert": chain, "key": key} {
		path := filepath.Join(dir, name)
		check(t, os.WriteFile(path, text, 0o600))
		flags = append(flags, "--"+name, path)
	}
	return flags
}
