package fileops

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
)

// SkipsSyncs turns off the syncs of this package, and those of the commits of a member. Only testenv.SkipSyncs sets it.
var SkipsSyncs bool

// Sync makes the data and metadata of f durable. Use it instead of f.Sync, which tests cannot observe.
func Sync(f *os.File) error {
	if err := notifyObserver(f.Name()); err != nil || SkipsSyncs {
		return err
	}
	return f.Sync()
}

// Datasync makes the data of f durable. Unlike Sync, it need not wait for the timestamps to be
// written.
func Datasync(f *os.File) error {
	if err := notifyObserver(f.Name()); err != nil || SkipsSyncs {
		return err
	}
	return datasync(f)
}

// BoltDB is the part of *bbolt.DB that SyncBolt uses.
type BoltDB interface {
	Path() string
	Sync() error
}

// SyncBolt makes all commits of db durable, including those that were made with NoSync.
func SyncBolt(db BoltDB) error {
	if err := notifyObserver(db.Path()); err != nil || SkipsSyncs {
		return err
	}
	return db.Sync()
}

// SyncDir makes the creation, removal and renaming of files in dir durable.
func SyncDir(dir string) error {
	flags := os.O_RDONLY
	if runtime.GOOS == "windows" { // it flushes only a handle with write access
		const backupSemantics = 0x02000000 // FILE_FLAG_BACKUP_SEMANTICS, without which no directory opens
		flags = os.O_RDWR | backupSemantics
	}

	d, err := os.OpenFile(dir, flags, 0)
	if err != nil {
		return err
	}
	return errors.Join(Sync(d), d.Close())
}

// SyncDirIfSupported is SyncDir for a directory that dmt does not own. It skips one that the process may
// write but not read, and one whose file system cannot sync directories.
func SyncDirIfSupported(dir string) error {
	err := SyncDir(dir)
	if errors.Is(err, fs.ErrPermission) || IsErrno(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// MkdirAll is os.MkdirAll, followed by SyncDirIfSupported for the parent of each new directory.
func MkdirAll(dir string, perm fs.FileMode) error {
	var parents []string
	for d := filepath.Clean(dir); d != filepath.Dir(d); d = filepath.Dir(d) {
		if _, err := os.Stat(d); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		parents = append(parents, filepath.Dir(d))
	}

	if err := os.MkdirAll(dir, perm); err != nil {
		return err
	}

	for _, parent := range parents {
		if err := SyncDirIfSupported(parent); err != nil {
			return err
		}
	}
	return nil
}

var (
	hasObservers   atomic.Bool // spares the search of observersByDir outside tests
	observersByDir sync.Map    // of func(path string) error
)

// ObserveSyncs is for tests. Until stop is called, observer runs before each sync of dir or of a path
// below it, on the goroutine of that sync. If it returns an error, the sync fails with that error.
// The syncs within a bbolt commit are not observed. A directory has at most one observer.
func ObserveSyncs(dir string, observer func(path string) error) (stop func()) {
	dir = filepath.Clean(dir)
	observersByDir.Store(dir, observer)
	hasObservers.Store(true)
	return func() { observersByDir.Delete(dir) }
}

// notifyObserver calls the innermost observer that covers path, if there is one.
func notifyObserver(path string) error {
	if !hasObservers.Load() {
		return nil
	}

	path = filepath.Clean(path)
	for dir := path; ; dir = filepath.Dir(dir) {
		if observer, ok := observersByDir.Load(dir); ok {
			return observer.(func(string) error)(path)
		}
		if dir == filepath.Dir(dir) {
			return nil
		}
	}
}
