package client

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/reload"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/window"
)

// tokenCredential holds the token secret that is sent with every request, and reloads it if it comes
// from a file.
type tokenCredential struct {
	secret string                // empty if the client has no token
	file   *reload.Value[string] // nil if the secret is fixed
}

func newTokenCredential(o *Options) (*tokenCredential, error) {
	c := &tokenCredential{}
	var err error
	switch {
	case o.Token != "" && o.TokenFile != "":
		return nil, &window.InputError{Field: "TokenFile", Reason: window.ReasonRange, Message: "cannot be set together with Token"}
	case o.TokenFile != "":
		c.file, err = reload.Open(reload.Source[string]{
			Paths:     []string{o.TokenFile},
			Read:      func(_ int, path string) (string, error) { return tokens.Read(path) },
			Parse:     func(texts []string) (string, error) { return texts[0], nil },
			OnFailure: func(err error) { o.Logger.Warn("token cannot be read, keeping the previous one", "error", err) },
		})
		if err != nil {
			return nil, fmt.Errorf("TokenFile: %w", err)
		}
		if fileops.IsStream(o.TokenFile) {
			c.secret, c.file = c.currentSecret(), nil // the pipe may be removed
		}
		if tokens.WorldReadable(o.TokenFile) {
			o.Logger.Warn("token file is readable by all users", "file", o.TokenFile)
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
	if c.file == nil {
		return c.secret
	}
	secret, _ := c.file.Get() // OnFailure has logged any error
	return secret
}
