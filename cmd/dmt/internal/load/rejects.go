package load

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
)

// rejectsFile is FILE.rejected.csv, which collects the invalid rows of an input file.
type rejectsFile struct {
	*datafile.RejectedWriter
	name string
	file *os.File
}

func createRejectsFile(f *loadFile) (*rejectsFile, error) {
	name := f.name + ".rejected.csv"
	file, err := createFileOfRows(name, f.name)
	if err != nil {
		return nil, err
	}
	return &rejectsFile{f.NewRejectedWriter(file, f.source), name, file}, nil
}

// createFileOfRows creates a file for rows of source. It fails if the name exists, even as a link, because that
// file may hold the user's corrections.
func createFileOfRows(name, source string) (*os.File, error) {
	// The new file may get another group than the source, and a link may lead into a private directory. So it is
	// private unless everyone may read the source.
	const readableByAll = 0o444
	mode := fs.FileMode(0o600)
	if info, err := os.Lstat(source); err == nil && info.Mode().IsRegular() && info.Mode()&readableByAll == readableByAll {
		mode |= readableByAll
	}
	return os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
}

// close flushes and closes the file of rejected rows. It removes the file if the caller did not
// finish it, or if a write failed.
func (r *rejectsFile) close(complete bool) error {
	err := errors.Join(r.Flush(), r.file.Close())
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
	if f.rejects == nil {
		return
	}

	// A row that is rejected once more keeps its line in the original.
	saved := *row
	if f.RecordedSource() != "" {
		saved.Line = f.originalLines[row.Line]
	}
	f.rejects.Add(&saved)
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
			"cluster. Do not correct %s: a file that repeats loaded rows is refused.",
			f.rejects.name, l.argsToReloadRejectedRows(f), f.name)
	}
}

// argsToReloadRejectedRows returns the "dmt load" arguments for the rejects file of f. No format
// flags are needed, because the file's header comments describe its format.
func (l *loader) argsToReloadRejectedRows(f *loadFile) string {
	args := []string{f.rejects.name}
	if strings.HasPrefix(args[0], "-") {
		args[0] = "./" + args[0]
	}
	if l.metric != "" {
		args = append(args, "--metric", l.metric)
	}
	return shell.Join(args...)
}
