package testenv

import (
	"errors"
	"os"
	"path/filepath"
)

// OwnConfigDir gives this process and its children a temporary configuration directory, in which members keep their
// default secret. Call it in TestMain.
func OwnConfigDir() (remove func()) {
	dir, err := os.MkdirTemp("", "dmt-config-")
	if users, _ := os.UserConfigDir(); users != "" && os.Getenv("GOENV") == "" { // the go command keeps its settings
		err = errors.Join(err, os.Setenv("GOENV", filepath.Join(users, "go", "env")))
	}
	if err := errors.Join(err, os.Setenv("XDG_CONFIG_HOME", dir)); err != nil {
		panic(err)
	}
	return func() { _ = os.RemoveAll(dir) } // a leftover directory is harmless
}
