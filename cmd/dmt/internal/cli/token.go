package cli

import (
	"fmt"
	"os"
	"sync"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/internal/tokens"
)

// tokenVariable has the token itself. There is no flag for it, since everybody on the
// machine may read command lines.
const tokenVariable = "DMT_TOKEN"

// Token is the secret that a command shows to members.
type Token struct {
	File  string
	piped string // what File held, if it can be read only once
	warn  func() // warns once if all users may read File
}

// Flags declares --token-file.
func (t *Token) Flags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&t.File, "token-file", "", "`file` with the token to show to members; it is read again when it changes ("+tokenVariable+" may have the token itself)")
	Must(cmd.MarkFlagFilename("token-file"))
	t.warn = sync.OnceFunc(func() {
		// In a command with a log, the client warns there, in the log's format.
		if cmd.Flags().Lookup("log-format") == nil && tokens.WorldReadable(t.File) {
			Say(cmd.ErrOrStderr(), "warning: token file %s is readable by all users; outside a container, chmod 600 it", Printable(t.File))
		}
	})
}

// Secret returns the token itself, empty for none.
func (t *Token) Secret() (string, error) {
	value := os.Getenv(tokenVariable)
	switch {
	case t.piped != "":
		return t.piped, nil
	case t.File == "" && value == "":
		return "", nil
	case t.File == "":
		secret, err := tokens.Parse(value)
		if err != nil {
			return "", UsageError{Err: fmt.Errorf("%s: %w", tokenVariable, err)}
		}
		return secret, nil
	case value != "" && t.File == os.Getenv(envName("token-file")):
		return "", Usagef("%s and %s are both set: unset one", tokenVariable, envName("token-file"))
	}
	secret, err := tokens.Read(t.File)
	if err != nil {
		return "", UsageError{Err: fmt.Errorf("--token-file: %w", err)}
	}
	if t.warn != nil {
		t.warn()
	}
	if fileops.IsStream(t.File) {
		t.piped = secret
	}
	return secret, nil
}

// show lets a client show the token, and follow its file.
func (t *Token) show(o *client.Options) (err error) {
	if o.Token, err = t.Secret(); t.File != "" && t.piped == "" {
		o.Token, o.TokenFile = "", t.File
	}
	return err
}
