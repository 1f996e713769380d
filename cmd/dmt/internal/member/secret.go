package member

import (
	"cmp"
	"crypto/rand"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
)

// OpenSecret checks the permissions of a member secret file and opens it. It returns nil if path is empty.
func OpenSecret(path string, log *slog.Logger) (*certs.Identity, error) {
	if path == "" {
		return nil, nil
	}
	if err := tokens.CheckMode(path); err != nil {
		return nil, err
	}
	if tokens.WorldReadable(path) {
		log.Warn("member secret is readable by all users", "file", path)
	}
	return certs.OpenSecret(path)
}

// DefaultSecret returns the secret that all members of this user share. If its file is unusable, as without a home
// directory, it returns a secret of this process, which suffices for a single server and for "dmt local".
func DefaultSecret(log *slog.Logger) *certs.Identity {
	secret, err := openUserSecret(log)
	if err != nil {
		log.Info("with tokens, members in other processes need --member-secret-file", "cause", err)
		secret, err = certs.NewSecret(tokens.New())
		cli.Must(err)
	}
	return secret
}

func openUserSecret(log *slog.Logger) (*certs.Identity, error) {
	dir, err := os.UserConfigDir()
	if err != nil {
		return nil, err
	}
	path := filepath.Join(cmp.Or(os.Getenv("XDG_CONFIG_HOME"), dir), "dmt", "member.secret")
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return OpenSecret(path, log)
	}

	// Members start at the same time. A link replaces no file, so they all read the first one, and never a part of it.
	temp := path + "." + rand.Text()
	defer func() { _ = os.Remove(temp) }() // a leftover file is harmless
	err = fileops.MkdirAll(filepath.Dir(path), 0o700)
	if err == nil {
		err = writeFile(temp, tokens.New()+"\n")
	}
	if err == nil {
		err = os.Link(temp, path)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return OpenSecret(path, log)
}

// writeFile atomically replaces a file that only its owner may read.
func writeFile(path, text string) error {
	return fileops.Replace(path, 0o600, func(f *os.File) error {
		_, err := f.WriteString(text)
		return err
	})
}
