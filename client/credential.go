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

// tokenEvery is how often Options.TokenFile is read, at most. Less notices a new secret
// sooner.
const tokenEvery = time.Second

// credential is the secret that goes with every request. One from a file follows the file.
type credential struct {
	file string // empty: the secret stays
	log  *slog.Logger

	mu     sync.Mutex // guards what follows
	secret string     // empty for none
	looked time.Time
	broken bool // the file could not be read last time
}

func newCredential(o *Options) (*credential, error) {
	c := &credential{file: o.TokenFile, log: o.Logger, looked: time.Now()}
	var err error
	switch {
	case o.Token != "" && o.TokenFile != "":
		return nil, &window.InputError{Field: "TokenFile", Reason: window.ReasonRange, Message: "is given beside Token"}
	case o.TokenFile != "":
		if c.secret, err = tokens.Read(o.TokenFile); err != nil {
			return nil, fmt.Errorf("TokenFile: %w", err)
		}
		if fileops.IsStream(o.TokenFile) {
			c.file = ""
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

// now returns the secret to send, empty for none.
func (c *credential) now() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.file == "" || time.Since(c.looked) < tokenEvery {
		return c.secret
	}
	c.looked = time.Now()
	secret, err := tokens.Read(c.file)
	if err == nil {
		c.secret = secret
	} else if !c.broken {
		c.log.Warn("token cannot be read, going on with the one before", "error", err)
	}
	c.broken = err != nil
	return c.secret
}
