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

// rejectsFile is FILE.rejected.csv, which collects the invalid rows of an input file. Each row is
// followed by a comment with the reason; loading skips comments.
type rejectsFile struct {
	name string
	file *os.File
	out  *bufio.Writer
}

// createRejectsFile creates the rejects file for f. It fails if the file exists, because that may
// contain the user's corrections.
func createRejectsFile(f *loadFile) (*rejectsFile, error) {
	r := &rejectsFile{name: f.name + ".rejected.csv"}
	file, err := os.OpenFile(r.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return nil, err
	}
	r.file, r.out = file, bufio.NewWriter(file)
	// The byte order mark declares UTF-8, overriding any --encoding of the original file.
	_, _ = r.out.WriteString("\ufeff" + f.RejectedFileHeader()) // Flush reports write errors, here and in add
	return r, nil
}

// delimiterStripper removes all possible delimiters from a reason, so that it stays in one cell.
var delimiterStripper = strings.NewReplacer(`"`, "'", ",", " ", ";", " ", "\t", " ", "|", " ", "\n", " ", "\r", " ")

func (r *rejectsFile) add(row *datafile.RejectedRow) {
	if row.Header != "" {
		_, _ = fmt.Fprintln(r.out, row.Header)
	}
	_, _ = fmt.Fprintf(r.out, "%s\n# %s\n", row.Text, delimiterStripper.Replace(row.Error()))
}

// close flushes and closes the file. It removes the file if it is incomplete or could not be
// written.
func (r *rejectsFile) close(complete bool) error {
	err := errors.Join(r.out.Flush(), r.file.Close())
	if complete && err == nil {
		return nil
	}
	return errors.Join(err, os.Remove(r.name))
}

// rejectRow reports an invalid row and appends it to the rejects file.
func (l *loader) rejectRow(w io.Writer, f *loadFile, row *datafile.RejectedRow) {
	if f.invalidRowCount++; f.invalidRowCount == 1 && f.name != "-" && !l.args.dryRun {
		f.rejects, f.rejectsErr = createRejectsFile(f)
	}
	cli.ReportInvalidLine(w, f.invalidRowCount, "%s: %v", f.name, row)
	if f.rejects != nil {
		f.rejects.add(row)
	}
}

// finishRejectsFile closes the rejects file of f and prints how to load the corrected rows.
func (l *loader) finishRejectsFile(f *loadFile, complete bool) {
	err := f.rejectsErr
	if f.rejects != nil {
		err = f.rejects.close(complete)
	}
	switch {
	case !complete || f.rejects == nil && err == nil:
	case errors.Is(err, fs.ErrExist):
		l.printNote("%s.rejected.csv already exists and was left unchanged", f.name)
	case err != nil:
		l.printNote("could not save the skipped rows: %v", err)
	default:
		l.printNote("the skipped rows are in %s: correct them there and run dmt load %s against the same "+
			"cluster. Do not correct %s: it would count as a new file, and all its rows would be ingested again.",
			f.rejects.name, l.argsToLoadRejects(f), f.name)
	}
}

// argsToLoadRejects returns the "dmt load" arguments for the rejects file of f. No format flags are
// needed, because the file's header comments describe its format.
func (l *loader) argsToLoadRejects(f *loadFile) string {
	args := []string{f.rejects.name}
	if strings.HasPrefix(args[0], "-") {
		args[0] = "./" + args[0]
	}
	if l.metric != "" {
		args = append(args, "--metric", l.metric)
	}
	return shell.Join(args...)
}
