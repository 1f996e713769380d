package cli

import (
	"os"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// WriteFile writes a file. An error from write keeps its own exit code; any other error is wrapped in a Failure.
func WriteFile(file fileops.Output, write func(*os.File) error) error {
	var writeErr error
	err := file.Write(func(f *os.File) error {
		writeErr = write(f)
		return writeErr
	})
	if err != nil && writeErr == nil {
		return Failure{Err: err}
	}
	return err
}
