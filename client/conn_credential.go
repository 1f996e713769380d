package client

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/internal/tokens"
	"github.com/distributed-median-tracker/dmt/window"
)

// tokenReloadInterval is the minimum time between two reads of Options.TokenFile. A smaller value
// picks up a new secret sooner.
const tokenReloadInterval = time.Second

// tokenCredential holds the token secret that is sent with every request, and reloads it if it comes
// from a file.
type tokenCredential struct {
	secretFile string // path to reload the secret from; empty if the secret is fixed
	log        *slog.Logger

	mu         sync.Mutex // guards the fields below
	secret     string     // empty if the client has no token
	lastReadAt time.Time
	readFailed bool // the last read of the file failed
}

func newTokenCredential(o *Options) (*tokenCredential, error) {
	c := &tokenCredential{secretFile: o.TokenFile, log: o.Logger, lastReadAt: time.Now()}
	var err error
	switch {
	case o.Token != "" && o.TokenFile != "":
		return nil, &window.InputError{Field: "TokenFile", Reason: window.ReasonRange, Message: "cannot be set together with Token"}
	case o.TokenFile != "":
		if c.secret, err = tokens.Read(o.TokenFile); err != nil {
			return nil, fmt.Errorf("TokenFile: %w", err)
		}
		if fileops.IsStream(o.TokenFile) {
			c.secretFile = ""
		}
		if tokens.WorldReadable(o.TokenFile) {
			c.log.Warn("token file is readable by all users", "file", o.TokenFile)
		}
	case o.Token != "":
		if c.secret, err = tokens.Parse(o.Token); err != nil {
			return nil, &window.InputError{Field: "Token", Reason: window.ReasonRange, Message: err.Error()}
		}
	}
	return c, nil
}

// currentSecret returns the secret to send, or "" if the client has no token.
func (c *tokenCredential) currentSecret() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.secretFile == "" || time.Since(c.lastReadAt) < tokenReloadInterval {
		return c.secret
	}
	c.lastReadAt = time.Now()
	secret, err := tokens.Read(c.secretFile)
	if err == nil {
		c.secret = secret
	} else if !c.readFailed {
		c.log.Warn("token cannot be read, keeping the previous one", "error", err)
	}
	c.readFailed = err != nil
	return c.secret
}
