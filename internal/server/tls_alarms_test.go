package server

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/reload"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// The member works until its next start, so only the alarm shows that a renewal has failed.
func TestCertificateAlarms_ReportAnUnusableRenewal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		dir := t.TempDir()
		secretPath := filepath.Join(dir, "secret")
		files := certs.Files{Cert: filepath.Join(dir, "a.crt"), Key: filepath.Join(dir, "a.key"), CA: filepath.Join(dir, certs.AuthorityCert)}
		must(os.WriteFile(secretPath, []byte(tokens.New()), 0o600))
		must(certs.CreateCA(dir, "test"))
		must(certs.MakeMember(dir, "a", []string{"localhost"}, time.Hour))

		var err error
		s := new(Server)
		s.raftNode, _ = nodetest.Open(t)
		s.tlsPolicy.memberSecret, err = certs.OpenSecret(secretPath)
		must(err)
		s.tlsPolicy.certificates, err = certs.Open(files)
		must(err)

		for path, text := range map[string]string{secretPath: "keeps its old member secret", files.Cert: "keeps its old certificate"} {
			hasText := func(a raftfsm.Alarm) bool { return strings.Contains(a.Text, text) }
			if alarms := s.certificateAlarms(); slices.ContainsFunc(alarms, hasText) {
				t.Errorf("certificateAlarms with a valid %s = %v, want none with %q", path, alarms, text)
			}

			must(os.WriteFile(path, []byte("truncated"), 0o600))
			time.Sleep(reload.Interval)
			if alarms := s.certificateAlarms(); !slices.ContainsFunc(alarms, hasText) {
				t.Errorf("certificateAlarms with an invalid %s = %v, want one with %q", path, alarms, text)
			}
		}
	})
}
