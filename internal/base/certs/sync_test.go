package certs

import (
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestCreateCA_SyncsTheKeyBeforeTheCertificate(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		return func() error { return CreateCA(filepath.Join(dir, "certs"), "test") }
	},
		"./ [certs]",
		"certs/ca.key.N.partial",
		"certs/ [ca.key]",
		"certs/ca.crt.N.partial",
		"certs/ [ca.crt ca.key]",
	)
}
