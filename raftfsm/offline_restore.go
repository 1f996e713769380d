package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A restore makes a member of a backup, with the means of Recover: behind the last
// entry that the file holds, the log begins with a configuration of this member
// alone. Others join it with empty directories.
//
// It writes the new member beside what the directory holds, into "restoring", and its
// identity last. So a kill leaves one of these:
//
//	restoring without member.json     no member is started but the one that was there
//	restoring with member.json        it becomes group-0 once there is no other
//	group-0 with member.json          it is moved to where it belongs
//
// endRestore, with which every start begins, does what is left to do.

// RestoreOptions tune Restore.
type RestoreOptions struct {
	// ID of the member. Empty: that of the member that is replaced, or a random one.
	ID string
	// NewCluster gives the cluster another id, so that clients of the old one are
	// refused.
	NewCluster bool
	// Force deletes the member that the directory holds.
	Force bool
	// Progress, unless it is nil, is told how many records were checked.
	Progress func(uint64)
	// Logger, unless it is nil, receives the progress of converting a backup of an earlier release.
	Logger *slog.Logger
}

// Restored is the member that a restore has made.
type Restored struct {
	ID    string
	State storage.FlushedState
	// Tokens are those of the backup, including any that were revoked since.
	Tokens []storage.Token
	// Again says that the directory held a restore that was interrupted, and that this
	// one has begun anew.
	Again bool
}

// ErrNotEmpty says that a directory holds a member already, and was left as it is.
var ErrNotEmpty = errors.New("raftfsm: the directory holds a member")

// ErrHalfRestored says that a restore into a directory was interrupted, or is not done
// yet, and that no member was there before.
var ErrHalfRestored = errors.New("raftfsm: the restore into this directory was interrupted, or still goes on")

// Names beside group-0 while it is replaced.
const (
	restoring = "restoring" // becomes group-0
	replaced  = "replaced"  // was group-0

	// restoreLock is locked in restoring by the restore that writes there.
	restoreLock = "lock"
)

// Restore makes dir the directory of a member that is a cluster of its own, with all
// that a backup holds: the values, and which batches were counted. A file that is
// damaged, or none, changes nothing (ErrDamaged). A member that runs in dir
// (storage.ErrLocked), or is started there meanwhile, is left alone. Where a restore was
// interrupted, this one begins anew.
func Restore(ctx context.Context, file, dir string, o RestoreOptions) (Restored, error) {
	if o.ID != "" && !validID(o.ID) {
		return Restored{}, fmt.Errorf("raftfsm: id %q: want 1 to %d of A-Z a-z 0-9 . _ -", o.ID, maxIDLen)
	}
	if inside(file, dir) {
		return Restored{}, fmt.Errorf("raftfsm: restore: %s lies in %s, which is replaced: move it out first", file, dir)
	}
	r := &restore{file: file, dir: dir, o: o, unlock: func() error { return nil }}
	release, err := r.claim()
	if err != nil {
		return Restored{}, err
	}
	for _, step := range r.steps() {
		if err = step(ctx); err != nil {
			err = errors.Join(err, r.undo())
			break
		}
	}
	return r.Restored, errors.Join(err, r.unlock(), release())
}

// restore is one on its way.
type restore struct {
	file, dir string
	o         RestoreOptions
	old       bool   // the directory holds a member
	replacing bool   // which has been touched
	made      string // the outermost directory that was not there
	unlock    func() error
	Restored
}

func (r *restore) group() string  { return filepath.Join(r.dir, "group-0") }
func (r *restore) beside() string { return filepath.Join(r.dir, restoring) }

// claim finds out whether the directory holds a member, which is kept from being
// started until release, and refuses to replace it without force. One that a restore
// has not finished holds nothing that is not in a backup.
func (r *restore) claim() (release func() error, err error) {
	release = func() error { return nil }
	ident, identErr := readIdentity(r.dir)
	r.o.ID = cmp.Or(r.o.ID, ident.ID, "m-"+randomHex(4)) // the member's settings may name its id
	state := filepath.Join(r.group(), "state.db")
	some := exists(state)
	r.Again = exists(filepath.Join(r.group(), identityFile)) || !some && exists(r.beside())
	r.old = some || identErr == nil && !r.Again
	switch {
	case r.old && !r.Again && !r.o.Force:
		return nil, fmt.Errorf("%w: %s, %q", ErrNotEmpty, r.dir, ident.ID)
	case some:
		release, err = storage.Hold(state)
	}
	if err != nil {
		return nil, fmt.Errorf("raftfsm: restore: %w", err)
	}
	return release, nil
}

// inside reports whether a file lies in a directory, through links too.
func inside(file, dir string) bool {
	file, fileErr := filepath.EvalSymlinks(file)
	dir, dirErr := filepath.EvalSymlinks(dir)
	if fileErr != nil || dirErr != nil {
		return false // one of them is not there
	}
	file, fileErr = filepath.Abs(file)
	dir, dirErr = filepath.Abs(dir)
	rest, err := filepath.Rel(dir, file)
	return fileErr == nil && dirErr == nil && err == nil && filepath.IsLocal(rest)
}

// steps may be interrupted between any two, and within each.
func (r *restore) steps() []func(context.Context) error {
	return []func(context.Context) error{r.begin, r.check, r.write, r.setAside, r.moveIn}
}

// begin makes the directory that keeps a member from being started where none was.
func (r *restore) begin(context.Context) error {
	for d := filepath.Clean(r.dir); !exists(d); d = filepath.Dir(d) {
		r.made = d
	}
	lock := filepath.Join(r.beside(), restoreLock)
	err := errors.Join(os.MkdirAll(r.beside(), 0o700), fileops.SyncDir(r.dir), fileops.SyncDir(filepath.Dir(r.dir)), os.WriteFile(lock, nil, 0o600))
	if err != nil {
		return fmt.Errorf("raftfsm: restore: %w", err)
	}
	unlock, err := storage.Hold(lock)
	if errors.Is(err, storage.ErrLocked) {
		r.Again = true // nothing of it is to be undone
		return fmt.Errorf("raftfsm: another restore into %s is at work", r.dir)
	}
	if err != nil {
		return fmt.Errorf("raftfsm: restore: %w", err)
	}
	r.unlock = unlock
	return nil
}

// undo leaves the directory as it was found. Where that is not possible any more, or
// was half restored already, the next restore goes on from there.
func (r *restore) undo() error {
	if r.replacing || r.Again || !exists(r.beside()) {
		return nil
	}
	err := os.RemoveAll(r.beside())
	if r.made == "" {
		return err
	}
	for d := filepath.Clean(r.dir); err == nil && d != filepath.Dir(r.made); d = filepath.Dir(d) {
		err = os.Remove(d)
	}
	return err
}

// check reads the backup, every page and record.
func (r *restore) check(ctx context.Context) error {
	report, err := storage.CheckFile(ctx, r.file, r.o.Progress)
	r.ID, r.State = r.o.ID, report.State
	switch {
	case err != nil:
		return fmt.Errorf("raftfsm: restore: %w", err)
	case len(report.Damaged) > 0:
		return fmt.Errorf("%w: %s: %d records, first %w", ErrDamaged, r.file, len(report.Damaged)+report.More, report.Damaged[0])
	case r.State.Cluster.ID == "":
		return fmt.Errorf("raftfsm: restore: %s holds no cluster", r.file)
	}
	if r.o.NewCluster {
		r.State.Cluster.ID = randomHex(16)
	}
	return nil
}

// write writes the files of a member that stands alone.
func (r *restore) write(ctx context.Context) error {
	ident := Identity{ID: r.ID, UUID: randomHex(16), ClusterID: r.State.Cluster.ID, History: newHistory("")}
	if err := r.writeGroup(ctx, ident); err != nil {
		return fmt.Errorf("raftfsm: restore: %w", err)
	}
	return nil
}

func (r *restore) writeGroup(ctx context.Context, ident Identity) (err error) {
	if err := r.empty(); err != nil {
		return err
	}
	path := filepath.Join(r.beside(), "state.db")
	if err := copyFile(path, r.file); err != nil {
		return err
	}
	// A lack of space must show now, before the member in the directory is replaced.
	if err := storage.Migrate(ctx, path, r.o.Logger); err != nil {
		return err
	}
	if r.Tokens, err = readTokens(path, nil); err != nil {
		return err
	}
	if err := storage.SetClusterID(path, ident.ClusterID); err != nil {
		return err
	}
	alone := raft.Configuration{Servers: []raft.Server{{
		// A leader alone moves its address itself, to where it is started.
		Suffrage: raft.Voter, ID: ident.ServerID(), Address: "127.0.0.1:7171",
	}}}
	if err := appendConfiguration(r.beside(), &Recovery{LogLast: r.State.Index, LogTerm: r.State.Term}, alone); err != nil {
		return err
	}
	if err := errors.Join(os.Remove(filepath.Join(r.beside(), restoreLock)), fileops.SyncDir(r.beside())); err != nil {
		return err
	}
	return ident.save(r.beside())
}

// empty removes what an interrupted restore has written, its identity first.
func (r *restore) empty() error {
	err := os.Remove(filepath.Join(r.beside(), identityFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	names, err := os.ReadDir(r.beside())
	for _, name := range names {
		if name.Name() != restoreLock {
			err = errors.Join(err, os.RemoveAll(filepath.Join(r.beside(), name.Name())))
		}
	}
	return err
}

// setAside makes room where a member is replaced.
func (r *restore) setAside(context.Context) error {
	if !r.old {
		return nil
	}
	aside := filepath.Join(r.dir, replaced)
	err := os.RemoveAll(aside)
	if err == nil {
		r.replacing = true
		err = os.Rename(r.group(), aside)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("raftfsm: restore: %w", err)
	}
	return nil
}

// moveIn puts the new member in its place, unless another one was started there.
func (r *restore) moveIn(context.Context) error {
	err := os.Rename(r.beside(), r.group())
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // else a start has done it, see below
		return fmt.Errorf("raftfsm: restore: %w", err)
	}
	return settleRestore(r.dir)
}

// endRestore does what an interrupted restore has left to do in the directory of a
// member, before anything is made there.
func endRestore(dir string) error {
	group, beside := filepath.Join(dir, "group-0"), filepath.Join(dir, restoring)
	state := filepath.Join(group, "state.db")
	switch {
	case !exists(beside):
	case exists(state): // of the member that was not replaced
		release, err := storage.Hold(state)
		if err != nil {
			return fmt.Errorf("raftfsm: %w", err) // a member runs, or a restore is at work
		}
		if err := errors.Join(os.RemoveAll(beside), release()); err != nil {
			return fmt.Errorf("raftfsm: rest of a restore: %w", err)
		}
	case !exists(filepath.Join(beside, identityFile)):
		return fmt.Errorf("%w: %s: run the restore again, or delete the directory", ErrHalfRestored, dir)
	default:
		if err := os.Rename(beside, group); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("raftfsm: end of a restore: %w", err)
		}
	}
	return settleRestore(dir)
}

// settleRestore ends a restore whose files are in their place: the identity follows, last
// of all. A restore and a start may do so at the same time.
func settleRestore(dir string) error {
	group := filepath.Join(dir, "group-0")
	if !exists(filepath.Join(group, identityFile)) {
		return nil
	}
	err := errors.Join(fileops.SyncDir(dir), os.RemoveAll(filepath.Join(dir, replaced)))
	if err == nil {
		err = os.Rename(filepath.Join(group, identityFile), filepath.Join(dir, identityFile))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("raftfsm: end of a restore: %w", err)
	}
	return errors.Join(fileops.SyncDir(group), fileops.SyncDir(dir))
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// copyFile copies a file to a new one, which is on the disk then.
func copyFile(to, from string) (err error) {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close()) }()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Sync(), out.Close())
}
