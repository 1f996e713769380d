// Package tokens generates and reads the secrets with which clients authenticate. It also
// implements token reset, which installs an admin token through a file in a member's data
// directory.
//
// A secret is 32 random bytes, encoded as text. The cluster stores only its hash. Because the
// secret is random, it needs neither a salt nor a slow hash.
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
	"runtime"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
)

// secretPrefix lets people and secret scanners recognise a dmt token.
const secretPrefix = "dmt_"

// The roles that a token can have.
const (
	RoleRead    = "read"    // may run queries, list metrics and use the web UI
	RoleWrite   = "write"   // may ingest values
	RoleAdmin   = "admin"   // may do everything
	RoleMetrics = "metrics" // may scrape the members' own metrics
)

// New returns a new random secret.
func New() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // crypto/rand.Read never fails
	return secretPrefix + base64.RawURLEncoding.EncodeToString(b)
}

// CheckFormat returns an error unless secret has the form that New returns. A password would be unsafe
// under an unsalted, fast hash. The error does not quote the secret.
func CheckFormat(secret string) error {
	text, ok := strings.CutPrefix(secret, secretPrefix)
	if b, err := base64.RawURLEncoding.DecodeString(text); !ok || err != nil || len(b) != 32 || len(text) != 43 {
		return errors.New(`not a secret that dmt generated, which is "dmt_" and 43 characters; "dmt token create --save FILE" writes one`)
	}
	return nil
}

// Hash returns the SHA-256 of a secret, which the cluster stores in its place.
func Hash(secret string) [sha256.Size]byte { return sha256.Sum256([]byte(secret)) }

// hasModes is false on Windows, where access lists protect files, and Go gives every writable one the mode 0666.
const hasModes = runtime.GOOS != "windows"

// WorldReadable reports whether path is a regular file that all users may read. That
// deserves only a warning, because Kubernetes and Docker mount secrets this way.
func WorldReadable(path string) bool {
	info, err := os.Stat(path)
	return hasModes && err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o004 != 0
}

// CheckMode returns an error if all users may write the secret file at path. Devices such as
// /dev/null are exempt, because their mode must not be changed.
func CheckMode(path string) error {
	if path == fileops.Stream {
		return nil
	}

	info, err := os.Stat(path)
	if hasModes && err == nil && info.Mode()&fs.ModeCharDevice == 0 && info.Mode().Perm()&0o002 != 0 {
		return fmt.Errorf("%s is writable by all users (mode %v): chmod 600 %s", path, info.Mode().Perm(), shell.Quote(path))
	}
	return err
}

// Read returns the secret stored in a file. It rejects a file that all users may write.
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

// Parse returns the secret in text, without surrounding whitespace or a byte order mark. The error
// does not quote the text.
func Parse(text string) (string, error) {
	secret := strings.TrimSpace(strings.TrimPrefix(text, "\ufeff"))
	if secret == "" || strings.ContainsFunc(secret, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", errors.New("the text must contain one token and nothing else")
	}
	return secret, nil
}

// Reset asks a member to create an admin token. The operator writes it as a file into the member's
// data directory. No authentication is needed, because anyone who can write to that directory
// already has full control.
type Reset struct {
	Name string `json:"name"`
	Hash string `json:"secret_sha256"` // hex-encoded SHA-256 of the secret

	// Refusal is set by the member if the cluster rejects the request, which it still retries.
	Refusal string `json:"refusal,omitempty"`
}

func resetPath(dir string) string { return filepath.Join(dir, "token-reset") }

// RequestReset writes a reset request into a member's data directory. The member executes it once
// it is running and has a leader.
func RequestReset(dir, name, secret string) error {
	hash := Hash(secret)
	return Reset{Name: name, Hash: hex.EncodeToString(hash[:])}.Write(dir)
}

// Write replaces the request in a data directory.
func (r Reset) Write(dir string) error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	err = fileops.Replace(resetPath(dir), 0o600, func(f *os.File) error {
		if _, err := f.Write(append(text, '\n')); err != nil {
			return err
		}
		// The member may run as another user, so override the umask. The hash is not confidential.
		return f.Chmod(0o644)
	})
	if err != nil {
		return err
	}
	return fileops.SyncDir(dir)
}

// PendingReset returns the reset request in a data directory, or nil if there is none.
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

// EndReset removes the reset request after it has been executed. The removal is durable, because a
// request that returned would restore the token even after its rotation or revocation.
func EndReset(dir string) error {
	if err := os.Remove(resetPath(dir)); err != nil {
		return err
	}
	return fileops.SyncDir(dir)
}
