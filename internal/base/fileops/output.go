package fileops

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// outputHeadBytes is how much of an existing file tells its kind. It exceeds the longest metric and node of an export.
const outputHeadBytes = 16 << 10

// Output is a file that a command writes for its user. It replaces only an earlier file of its kind, or an empty one.
// A symbolic link stays, and its target gets the content.
type Output struct {
	Path string
	// Mode has the permissions of a new file. With 0, only its owner can read it.
	Mode fs.FileMode

	// Kind names the content in an error, as in "an export".
	Kind string
	// IsKind recognises such a file by its first bytes. If it is nil, no file is replaced.
	IsKind func(head []byte) bool
	// ReplacesAny also replaces a file of another kind, unless a link leads to it.
	ReplacesAny bool

	// InPlace overwrites an existing file, which keeps its owner and permissions. A failure may leave it incomplete.
	InPlace bool
}

// Resolve returns the path of the file that Write would create or replace, or the reason why it must not. The error
// wraps fs.ErrExist if IsKind is nil and the file exists.
func (o Output) Resolve() (target string, _ error) {
	named, err := os.Lstat(o.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return o.Path, nil
	}
	if err != nil {
		return "", err
	}

	// The system follows the link first, because it may forbid that for a link of another user.
	info, err := os.Stat(o.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("%s is a link to a missing file: check that its disk is mounted, or name the file itself", o.Path)
	case err != nil:
		return "", err
	case !info.Mode().IsRegular():
		return "", fmt.Errorf("%s is not a regular file: choose another name", o.Path)
	case isOpenAs(info, os.Stdout), isOpenAs(info, os.Stderr):
		return "", fmt.Errorf("%s already receives the output of this command: choose another name, or - for standard output", o.Path)
	case o.IsKind == nil:
		return "", fmt.Errorf("%s: %w", o.Path, fs.ErrExist)
	}

	isLink := named.Mode().Type() == fs.ModeSymlink
	if info.Size() > 0 && (isLink || !o.ReplacesAny) {
		if err := o.checkKind(); err != nil {
			return "", err
		}
	}
	return filepath.EvalSymlinks(o.Path)
}

func isOpenAs(info fs.FileInfo, f *os.File) bool {
	opened, err := f.Stat()
	return err == nil && os.SameFile(info, opened)
}

func (o Output) checkKind() error {
	head, err := readHead(o.Path, outputHeadBytes)
	if err != nil {
		return err
	}
	if !o.IsKind(head) {
		return fmt.Errorf("%s exists, and is not %s: remove it, or choose another name", o.Path, o.Kind)
	}
	return nil
}

// Write creates or replaces the file with what write produces. Unless InPlace applies, the change is atomic and durable.
func (o Output) Write(write func(*os.File) error) error {
	target, err := o.Resolve()
	if err != nil {
		return err
	}

	if o.InPlace {
		f, err := os.OpenFile(target, os.O_WRONLY|os.O_TRUNC, 0)
		if err == nil {
			return errors.Join(write(f), f.Close())
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	err = Replace(target, cmp.Or(o.Mode, 0o600), func(f *os.File) error {
		if err := write(f); err != nil {
			return err
		}
		_, err := o.Resolve() // another file may have appeared during a long write
		return err
	})
	if err != nil {
		return err
	}
	return SyncDirIfSupported(filepath.Dir(target))
}

// WriteBytes is Write for content that is in memory.
func (o Output) WriteBytes(content []byte) error {
	return o.Write(func(f *os.File) error {
		_, err := f.Write(content)
		return err
	})
}
