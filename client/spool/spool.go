// Package spool stores a client's unsent sketches in a file, so that they survive a crash or
// restart. Import it for its side effect, and name a directory:
//
//	import _ "github.com/distributed-median-tracker/dmt/client/spool"
//
//	rec := c.Recorder("web-17", client.RecorderOptions{Spool: "/var/lib/app/dmt"})
//
// It is a separate package so that programs without a spool do not link bbolt.
//
// # Guarantees
//
// Each commit is one fsynced transaction, and survives kill -9 or a power failure. Only one client
// at a time can open a spool; others get [ErrLocked]. Every record has a checksum.
//
// A corrupt file neither stops the program nor yields corrupt data. Valid records before the first
// unreadable page are kept, and invalid records are skipped. Losses are reported to the client's
// logger and OnDrop. The corrupt file is kept as spool.db.damaged, replacing any earlier one.
// An error that says nothing about the content, such as a lack of memory, leaves the file alone:
// the spool then cannot be opened.
//
// A full or read-only disk stops neither recording nor delivery. The client then keeps new values
// in memory only, and uses the spool again when it can. Spooled values stay in the file until the
// cluster has them. They leave a full disk, and wait on a read-only one.
//
// Package client decides when records are written, and limits their size and age. See DESIGN.md.
package spool

import (
	"errors"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// Names of the files in a spool directory.
const (
	FileName    = "spool.db"
	DamagedName = "spool.db.damaged" // the most recent corrupt file, kept for inspection
	tempName    = "spool.db.new"     // temporary name of a file during Rewrite
	lockName    = "spool.lock"       // the lock of a closingStore
)

// ErrLocked is returned when another client, in this or another process, has the spool open. Give
// each process its own directory.
var ErrLocked = errors.New("spool: in use by another process or client; give each a directory of its own")

func init() { record.Register(newStore) }

func newStore(dir string) record.Store {
	file := spoolFile{dir: dir, name: FileName}
	if fileops.PinsOpenFiles {
		return &closingStore{spoolFile: file, lock: spoolFile{dir: dir, name: lockName}}
	}
	return &file
}
