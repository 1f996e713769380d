package tokencmd

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
)

// secretOutput holds the flags that choose where a token's secret comes from, and where it is written.
type secretOutput struct {
	cli.Output
	savePath, secretFile string
}

func (o *secretOutput) addFlags(cmd *cobra.Command) {
	o.Output.Flags(cmd)
	cmd.Flags().StringVar(&o.savePath, "save", "", "write the secret to this `file`, which must not exist, instead of stdout")
	cmd.Flags().StringVar(&o.secretFile, "secret-file", "", "install the existing secret in this `file` instead of a new one")
	cli.Must(cmd.MarkFlagFilename("save"))
	cli.Must(cmd.MarkFlagFilename("secret-file"))
}

// createAndWrite obtains a new secret from the callback, and prints or saves it. It creates the
// --save file first, so that no token is issued whose secret cannot be saved. The callback returns
// both a secret and an error if it does not know whether the cluster accepted the secret.
// It receives the secret of --secret-file, or "".
func (o *secretOutput) createAndWrite(s cli.Streams, name string, create func(existing string) (string, error)) error {
	existing, err := o.readSecretFile()
	if err != nil {
		return err
	}
	var file *os.File
	if o.savePath != "" && o.savePath != fileops.Stream {
		if file, err = os.OpenFile(o.savePath, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
			return cli.Failure{Err: flagerr.Errorf("save", "%w", err)}
		}
	}
	secret, err := create(existing)
	if secret == "" {
		if file != nil {
			_ = file.Close() // the file is still empty
			_ = os.Remove(o.savePath)
		}
		return err
	}
	if err != nil {
		cli.Notef(s.Err, `it is unknown whether %s has this secret; try it, or check "dmt token list"`, name)
	}
	if file != nil {
		_, writeErr := fmt.Fprintln(file, secret)
		err = errors.Join(err, writeErr, fileops.Sync(file), file.Close(), fileops.SyncDirIfSupported(filepath.Dir(o.savePath)))
	}
	if o.secretFile == fileops.Stream {
		return err // the caller has the secret, which must not end up in a log of stdout
	}
	err = errors.Join(err, o.show(s, name, secret))
	if err == nil {
		o.printNextStep(s)
	}
	return err
}

// readSecretFile returns the secret of --secret-file, or "" without that flag.
func (o *secretOutput) readSecretFile() (string, error) {
	if o.secretFile == "" {
		return "", nil
	}
	if o.savePath != "" {
		return "", cli.BadFlagf("secret-file", "cannot be combined with --save, since the secret is already in a file")
	}
	secret, err := tokens.Read(o.secretFile)
	if err == nil {
		err = tokens.CheckFormat(secret)
	}
	if err != nil {
		return "", cli.BadFlagf("secret-file", "%v", err)
	}
	return secret, nil
}

// path returns the name of the file that holds the secret, or "".
func (o *secretOutput) path() string {
	if path := cmp.Or(o.savePath, o.secretFile); path != fileops.Stream {
		return path
	}
	return ""
}

// show prints the secret. If that is in a file, it prints the file name instead, but only for JSON and CSV
// output.
func (o *secretOutput) show(s cli.Streams, name, secret string) error {
	field, value := "secret", secret
	if o.path() != "" {
		field, value = "file", o.path()
	}
	switch {
	case o.Format == "json":
		return json.NewEncoder(s.Out).Encode(map[string]string{"name": name, field: value})
	case o.Format == "csv":
		t := cli.Table{Header: []string{"name", field}}
		t.Add(name, value)
		return t.WriteCSV(s.Out)
	case o.path() != "":
		return nil
	}
	_, err := fmt.Fprintln(s.Out, secret)
	return err
}

func (o *secretOutput) printNextStep(s cli.Streams) {
	if o.path() != "" {
		cli.Notef(s.Err, "next, on each client: export DMT_TOKEN_FILE=%s", shell.Quote(o.path()))
		return
	}
	cli.Notef(s.Err, "the secret is not shown again; save it in a file that only its owner can read, then: export DMT_TOKEN_FILE=FILE")
}
