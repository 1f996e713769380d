package tokencmd

import (
	"io"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// The file is the only copy of the secret.
func TestSecretOutput_SyncsTheSavedSecret(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		o := &secretOutput{savePath: filepath.Join(dir, "token")}
		s := cli.Streams{Out: io.Discard, Err: io.Discard}
		return func() error {
			return o.createAndWrite(s, "name", func(string) (string, error) { return "secret", nil })
		}
	}, "token", "./ [token]")
}
