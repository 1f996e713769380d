// Package tokens makes the secrets by which clients prove who they are, and brings one
// into a cluster through the directory of a member.
//
// A secret is 32 random bytes as text. The cluster keeps its hash only; being random, it
// needs no salt and no slow hash.
package tokens

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/internal/shell"
)

// prefix lets people and scanners of source code tell what a secret is for.
const prefix = "dmt_"

// What a token may be for.
const (
	RoleRead    = "read"    // questions, lists and pages
	RoleWrite   = "write"   // to count values
	RoleAdmin   = "admin"   // everything
	RoleMetrics = "metrics" // the figures of members, for a monitoring system
)

// New returns a secret.
func New() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // never fails
	return prefix + base64.RawURLEncoding.EncodeToString(b)
}

// Hash returns what a cluster keeps of a secret.
func Hash(secret string) [sha256.Size]byte { return sha256.Sum256([]byte(secret)) }

// WorldReadable reports whether path is a regular file that all users may read. That
// deserves only a warning, because Kubernetes and Docker mount secrets this way.
func WorldReadable(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o004 != 0
}

// CheckMode rejects a file with a secret if all users may write it. Devices such as
// /dev/null are exempt, because their mode must not be changed.
func CheckMode(path string) error {
	info, err := os.Stat(path)
	if err == nil && info.Mode()&fs.ModeCharDevice == 0 && info.Mode().Perm()&0o002 != 0 {
		return fmt.Errorf("%s is writable by all users (mode %v): chmod 600 %s", path, info.Mode().Perm(), shell.Quote(path))
	}
	return err
}

// Read returns the secret in a file that passes CheckMode.
func Read(path string) (string, error) {
	if err := CheckMode(path); err != nil {
		return "", err
	}
	text, err := fileops.ReadSmall(path, fileops.MaxSecretBytes)
	if err != nil {
		return "", err
	}
	secret, err := Parse(string(text))
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return secret, nil
}

// Parse returns the secret in a text that may have blanks, line ends and the mark of an editor
// around it. The error does not quote the text.
func Parse(text string) (string, error) {
	secret := strings.TrimSpace(strings.TrimPrefix(text, "\ufeff"))
	if secret == "" || strings.ContainsFunc(secret, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", errors.New("want one token and nothing else")
	}
	return secret, nil
}

// Reset asks for a token of an admin. Whoever may write the directory of a member may do
// everything anyway.
type Reset struct {
	Name string `json:"name"`
	Hash string `json:"secret_sha256"` // in hex
}

func resetPath(dir string) string { return filepath.Join(dir, "token-reset") }

// AskReset leaves a request in the directory of a member, which takes it up when it runs
// and hears a leader.
func AskReset(dir, name, secret string) error {
	hash := Hash(secret)
	text, err := json.Marshal(Reset{name, hex.EncodeToString(hash[:])})
	if err != nil {
		return err
	}
	return fileops.Replace(resetPath(dir), 0o600, func(f *os.File) error {
		if _, err := f.Write(append(text, '\n')); err != nil {
			return err
		}
		// The member may run as another user, so override the umask. The hash is no secret.
		return f.Chmod(0o644)
	})
}

// PendingReset returns what is asked for in a directory, nil for nothing.
func PendingReset(dir string) (*Reset, error) {
	text, err := fileops.ReadSmall(resetPath(dir), fileops.MaxSecretBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	r := new(Reset)
	if err := json.Unmarshal(text, r); err != nil {
		return nil, fmt.Errorf("%s: %w", resetPath(dir), err)
	}
	return r, nil
}

// EndReset says that a request was granted.
func EndReset(dir string) error { return os.Remove(resetPath(dir)) }
