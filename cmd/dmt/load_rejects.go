package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/shell"
)

// rejects is the file with the rows that were left out of another one, each above a
// comment with the reason. Loading skips comments.
type rejects struct {
	name string
	file *os.File
	out  *bufio.Writer
}

// newRejects makes the file. One that is there may hold corrections, and stays.
func newRejects(f *loadFile) (*rejects, error) {
	r := &rejects{name: f.name + ".rejected.csv"}
	file, err := os.OpenFile(r.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return nil, err
	}
	r.file, r.out = file, bufio.NewWriter(file)
	// The mark overrules --encoding, which the rows had before.
	_, _ = r.out.WriteString("\ufeff" + f.Top()) // Flush has its error, here and below
	return r, nil
}

// flat makes a reason one cell, whatever separates them.
var flat = strings.NewReplacer(`"`, "'", ",", " ", ";", " ", "\t", " ", "|", " ", "\n", " ", "\r", " ")

func (r *rejects) add(row *datafile.RefusedRow) {
	if row.Header != "" {
		_, _ = fmt.Fprintln(r.out, row.Header)
	}
	_, _ = fmt.Fprintf(r.out, "%s\n# %s\n", row.Text, flat.Replace(row.Error()))
}

// close ends the file, and removes it if it is not whole.
func (r *rejects) close(whole bool) error {
	err := errors.Join(r.out.Flush(), r.file.Close())
	if whole && err == nil {
		return nil
	}
	return errors.Join(err, os.Remove(r.name))
}

// reject names a row that is left out, and keeps it for whoever corrects it.
func (l *loader) reject(w io.Writer, f *loadFile, row *datafile.RefusedRow) {
	if f.broken++; f.broken == 1 && f.name != "-" && !l.args.dryRun {
		f.rejects, f.rejectsErr = newRejects(f)
	}
	cli.Complain(w, f.broken, "%s: %v", f.name, row)
	if f.rejects != nil {
		f.rejects.add(row)
	}
}

// rejected says where the rows are that were left out.
func (l *loader) rejected(f *loadFile, whole bool) {
	err := f.rejectsErr
	if f.rejects != nil {
		err = f.rejects.close(whole)
	}
	switch {
	case !whole || f.rejects == nil && err == nil:
	case errors.Is(err, fs.ErrExist):
		l.say("%s.rejected.csv is there from before, and stays as it is", f.name)
	case err != nil:
		l.say("the rows that are left out are not kept: %v", err)
	default:
		l.say("the rows that are left out are in %s: correct them there and run dmt load %s against the same cluster. Do not correct %s: that would be another file, all of whose rows are counted.",
			f.rejects.name, l.rejectedArgs(f), f.name)
	}
}

// rejectedArgs returns the arguments that load the rejected rows of f. The notes in their
// file replace the flags that say how to read it.
func (l *loader) rejectedArgs(f *loadFile) string {
	args := []string{f.rejects.name}
	if strings.HasPrefix(args[0], "-") {
		args[0] = "./" + args[0]
	}
	if l.metric != "" {
		args = append(args, "--metric", l.metric)
	}
	return shell.Join(args...)
}
