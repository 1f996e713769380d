package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/shell"
)

// secretOutput is where the secret of a token goes, which is shown once.
type secretOutput struct {
	cli.Output
	save string
}

func (o *secretOutput) flags(cmd *cobra.Command) {
	o.Output.Flags(cmd)
	cmd.Flags().StringVar(&o.save, "save", "", "write the secret to this `file`, which must not exist, instead of stdout")
	cli.Must(cmd.MarkFlagFilename("save"))
}

// deliver writes the secret that ask returns. The file of --save is there before, so that
// no token is made whose secret cannot be kept. An error of ask that comes with a secret
// means that nobody knows whether the token has it.
func (o *secretOutput) deliver(s cli.Streams, name string, ask func() (string, error)) error {
	var file *os.File
	if o.save != "" {
		var err error
		if file, err = os.OpenFile(o.save, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
			return cli.Failure{Err: fmt.Errorf("--save: %w", err)}
		}
	}
	secret, err := ask()
	if secret == "" {
		if file != nil {
			_ = file.Close() // nothing is in it
			_ = os.Remove(o.save)
		}
		return err
	}
	if err != nil {
		cli.Say(s.Err, `it is not known whether %s has this secret; try it, or see "dmt token list"`, name)
	}
	if file != nil {
		_, writeErr := fmt.Fprintln(file, secret)
		err = errors.Join(err, writeErr, file.Sync(), file.Close())
	}
	err = errors.Join(err, o.show(s, name, secret))
	if err == nil {
		o.sayNext(s)
	}
	return err
}

// show writes the secret to stdout, or for programs where it was saved.
func (o *secretOutput) show(s cli.Streams, name, secret string) error {
	field, value := "secret", secret
	if o.save != "" {
		field, value = "file", o.save
	}
	switch {
	case o.Format == "json":
		return json.NewEncoder(s.Out).Encode(map[string]string{"name": name, field: value})
	case o.Format == "csv":
		t := cli.Table{Header: []string{"name", field}}
		t.Add(name, value)
		return t.WriteCSV(s.Out)
	case o.save != "":
		return nil
	}
	_, err := fmt.Fprintln(s.Out, secret)
	return err
}

func (o *secretOutput) sayNext(s cli.Streams) {
	if o.save != "" {
		cli.Say(s.Err, "next, for those who use it: export DMT_TOKEN_FILE=%s", shell.Quote(o.save))
		return
	}
	cli.Say(s.Err, "this is not shown again; next, with it in a file that only its user may read: export DMT_TOKEN_FILE=FILE")
}
