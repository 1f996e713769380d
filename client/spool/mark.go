package spool

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// A full disk has no room for a commit, but it can rename a file. So the record.Mark of a spool file is a part of its
// name: markedName, and then the mark's value in base64url.
// Beside a marked file, 0.11.0 leaves a blocker at FileName: a directory, or a link to its own directory.

// markedName without a value is the name of a file that replaces a marked one, until that has been removed.
const markedName = FileName + ".draining-"

// listMarkedFiles returns the sorted names in dir that begin with markedName.
func listMarkedFiles(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), markedName) {
			names = append(names, e.Name())
		}
	}
	return names, err
}

// findSpoolFile returns the name of the file that has the records of dir, or will have them.
func findSpoolFile(dir string) (string, error) {
	names, err := listMarkedFiles(dir)
	if err != nil {
		return "", err
	}

	path := filepath.Join(dir, FileName)
	info, err := os.Stat(path)
	if len(names) == 0 {
		if target, _ := os.Readlink(path); target == "." {
			return FileName, os.Remove(path) // someone has deleted the marked file, but not its blocker
		}
		return FileName, nil
	}

	if err == nil && !info.IsDir() && info.Size() > 0 {
		names = append(names[:1], FileName)
	} else if len(names) == 1 || names[0] == markedName {
		return names[0], nil
	}
	return "", fmt.Errorf("%s has two spool files, %s and %s: move the second into a spool directory of its own", dir, names[0], names[1])
}

// readMark passes the mark of the file to add, if it has one.
func (f *spoolFile) readMark(add func(record.Record)) error {
	text, isMarked := strings.CutPrefix(f.name, markedName)
	if !isMarked || text == "" {
		return nil
	}

	var mark record.Record
	value, err := base64.RawURLEncoding.DecodeString(text)
	if err == nil {
		mark, err = record.Decode(new(record.Mark).Key(), value)
	}
	if err != nil {
		return fmt.Errorf("the name of %s does not tell which values were sent: restore the name, or delete the file: %w", f.path(f.name), err)
	}

	add(mark)
	return nil
}

// Mark implements record.Store.
func (f *spoolFile) Mark(m *record.Mark) error {
	if err := f.removeReplacedFiles(); err != nil {
		return wrapError(err)
	}

	name := markedName + base64.RawURLEncoding.EncodeToString(m.AppendValue(nil))
	if err := fileops.Rename(f.path(f.name), f.path(name)); err != nil {
		return wrapError(err)
	}
	f.name = name
	return f.syncName()
}

// syncName makes the name of the file durable.
func (f *spoolFile) syncName() error {
	if err := fileops.SyncDir(f.dir); err != nil {
		return wrapError(fmt.Errorf("%s: %w", f.dir, err))
	}
	return nil
}

// removeReplacedFiles durably removes the marked files that f has replaced.
func (f *spoolFile) removeReplacedFiles() error {
	names, err := listMarkedFiles(f.dir)
	if err != nil {
		return err
	}

	for _, name := range names {
		if name == f.name {
			continue
		}
		if err := os.Remove(f.path(name)); err != nil {
			return err
		}
	}
	if f.name != markedName {
		return nil
	}
	return fileops.SyncDir(f.dir)
}

// restoreName moves a file that needs no mark back to FileName. Its content and its present name must be durable.
func (f *spoolFile) restoreName() error {
	if f.name == FileName {
		return nil
	}
	if err := f.removeReplacedFiles(); err != nil {
		return wrapError(err)
	}

	// A rename replaces a link, but neither a directory nor any blocker on Windows.
	if info, err := os.Lstat(f.path(FileName)); err == nil && (info.IsDir() || fileops.PinsOpenFiles) {
		if err := os.Remove(f.path(FileName)); err != nil {
			return wrapError(err)
		}
	}
	if err := fileops.Rename(f.path(f.name), f.path(FileName)); err != nil {
		return wrapError(err)
	}
	f.name = FileName
	return f.syncName()
}
