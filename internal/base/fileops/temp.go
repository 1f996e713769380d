package fileops

import (
	"errors"
	"io/fs"
	"os"
)

// TempFile is a private file in the temporary directory, which is gone once it is closed.
type TempFile struct{ *os.File }

// CreateTempFile creates a TempFile. See os.CreateTemp for the pattern.
func CreateTempFile(pattern string) (*TempFile, error) {
	f, err := os.CreateTemp("", pattern)
	if err != nil {
		return nil, err
	}

	// Unlink the file now, so that it disappears even if the process crashes. On systems that cannot remove an open
	// file, Close removes it.
	_ = os.Remove(f.Name())
	return &TempFile{f}, nil
}

// Close closes and removes the file.
func (f *TempFile) Close() error {
	err := f.File.Close()
	if removeErr := os.Remove(f.Name()); !errors.Is(removeErr, fs.ErrNotExist) {
		err = errors.Join(err, removeErr)
	}
	return err
}
