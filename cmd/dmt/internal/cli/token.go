package cli

import (
	"fmt"
	"os"
	"sync"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
)

// tokenVariable is the environment variable that holds a token's secret. There is no such flag,
// because all local users can read command lines.
const tokenVariable = "DMT_TOKEN"

// Token locates the secret with which a command authenticates to members.
type Token struct {
	File                string
	secretReadFromPipe  string // cached content of File, if it is a pipe that can be read only once
	warnIfWorldReadable func() // warns once if all users may read File
}

// Flags declares --token-file.
func (t *Token) Flags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&t.File, "token-file", "", "access token `file`; reloaded when it changes (or set "+tokenVariable+" to the token itself)")
	Must(cmd.MarkFlagFilename("token-file"))
	t.warnIfWorldReadable = sync.OnceFunc(func() {
		// Warn only in commands without --log-format. In the others, the client writes the warning
		// to the log.
		if cmd.Flags().Lookup("log-format") == nil && tokens.WorldReadable(t.File) {
			Notef(cmd.ErrOrStderr(), "warning: token file %s is readable by all users; outside a container, chmod 600 it", Printable(t.File))
		}
	})
}

// Secret returns the token's secret, or "" if no token is configured.
func (t *Token) Secret() (string, error) {
	value := os.Getenv(tokenVariable)
	switch {
	case t.secretReadFromPipe != "":
		return t.secretReadFromPipe, nil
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
		return "", BadFlagf("token-file", "%w", err)
	}
	if t.warnIfWorldReadable != nil {
		t.warnIfWorldReadable()
	}
	if fileops.IsStream(t.File) {
		t.secretReadFromPipe = secret
	}
	return secret, nil
}

// configure sets the token in the client options o. For a token file it sets the path, so that the
// client can reload the file. For a token from a pipe or the environment it sets the secret itself.
func (t *Token) configure(o *client.Options) (err error) {
	o.Token, err = t.Secret()
	if t.File != "" && t.secretReadFromPipe == "" {
		o.Token, o.TokenFile = "", t.File
	}
	return err
}
