package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	berrors "go.etcd.io/bbolt/errors"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// Health describes the integrity of the state file. It is tracked only if Options.OnHealthChange is set.
type Health struct {
	// Damage is the corruption that was found at FoundAt, or nil. It survives a restart, and ends when
	// the file is replaced or passes a verification.
	Damage  error
	FoundAt time.Time
	// Unconfirmed means that Damage was found before Open. The file is being verified again.
	Unconfirmed bool
	// Halted means that the damage prevents writes. Apply and Flush fail until Replace succeeds.
	Halted bool
	// VerifiedAt is when the file last passed a verification. It is zero before the first since Open.
	VerifiedAt time.Time
}

// Suffixes of the files beside the state file.
const (
	alarmSuffix   = ".alarm"   // exists while the state file is damaged, and holds the error
	damagedSuffix = ".damaged" // the last damaged state file that was replaced
)

// hasAlarm reports whether this or an earlier process has found damage in a state file.
func hasAlarm(path string) bool {
	_, err := os.Stat(path + alarmSuffix)
	return err == nil
}

// isDamage reports whether an error means corruption, given that the file was a valid state file.
func isDamage(err error) bool {
	return errors.As(err, new(*DamagedError)) || errors.Is(err, fileops.ErrPages) || errors.Is(err, errNoMetaTable) ||
		errors.Is(err, berrors.ErrIncompatibleValue) // a table has become a value, or the reverse
}

// healthMonitor collects the findings of readers, flushes and verifications. Each finding names its
// file, because a reader can outlive a replacement. A nil monitor ignores all findings.
type healthMonitor struct {
	path     string // of the state file
	log      *slog.Logger
	onChange func()

	verifySoon chan struct{} // reports a copy of the file, which ends the pause before the next verification
	verifyNow  chan struct{} // requests a full check without any rest

	mu      sync.Mutex // guards file, and serialises changes of current
	file    *boltfile.File
	current atomic.Pointer[Health]
}

// newHealthMonitor returns a monitor that remembers the damage found by an earlier process.
func newHealthMonitor(path string, log *slog.Logger, onChange func()) (*healthMonitor, error) {
	m := &healthMonitor{path: path, log: log, onChange: onChange, verifySoon: make(chan struct{}, 1), verifyNow: make(chan struct{}, 1)}
	m.current.Store(new(Health))
	info, err := os.Stat(path + alarmSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return m, nil
	}
	text, readErr := os.ReadFile(path + alarmSuffix)
	if err := errors.Join(err, readErr); err != nil {
		return nil, err
	}
	damage := fmt.Errorf("found before the last start: %s", strings.TrimSpace(string(text)))
	m.current.Store(&Health{Damage: damage, FoundAt: info.ModTime(), Unconfirmed: true})
	return m, nil
}

// signal sends a request on a channel of size 1, unless one is already pending.
func signal(requests chan<- struct{}) {
	select {
	case requests <- struct{}{}:
	default:
	}
}

func (m *healthMonitor) get() Health {
	if m == nil {
		return Health{}
	}
	return *m.current.Load()
}

// haltedError returns the damage that prevents writes, or nil.
func (m *healthMonitor) haltedError() error {
	if h := m.get(); h.Halted {
		return h.Damage
	}
	return nil
}

// setFile makes the monitor ignore the findings about all other files.
func (m *healthMonitor) setFile(file *boltfile.File) {
	if m != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.file = file
	}
}

// update changes the health of a file, if that is still the state file.
func (m *healthMonitor) update(file *boltfile.File, change func(*Health)) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if file != m.file {
		return
	}
	old := m.get()
	h := old
	change(&h)
	beganOrEnded := (h.Damage == nil) != (old.Damage == nil)
	if beganOrEnded {
		if err := m.storeAlarm(h); err != nil {
			m.log.Error("cannot store the health of the state file", "path", m.path, "error", err)
		}
	}
	m.current.Store(&h)
	if !beganOrEnded && h.Halted == old.Halted && h.Unconfirmed == old.Unconfirmed {
		return
	}
	if h.Damage != nil {
		m.log.Error("state file is damaged", "path", m.path, "halted", h.Halted, "error", h.Damage)
	} else {
		m.log.Info("state file is intact again", "path", m.path)
	}
	m.onChange()
}

// storeAlarm writes or removes the alarm file. The text is not synced, because an empty file raises
// the alarm too, and can usually be created on a full disk.
func (m *healthMonitor) storeAlarm(h Health) error {
	name := m.path + alarmSuffix
	if h.Damage == nil {
		return boltfile.RemoveCopy(name)
	}
	err := os.WriteFile(name, []byte(h.Damage.Error()+"\n"), 0o600)
	return errors.Join(err, os.Chtimes(name, h.FoundAt, h.FoundAt), fileops.SyncDir(filepath.Dir(name)))
}

func (m *healthMonitor) recordDamage(file *boltfile.File, damage error, halts bool) {
	m.update(file, func(h *Health) {
		if h.Damage == nil {
			h.FoundAt = time.Now()
		}
		if !h.Halted {
			h.Damage, h.Unconfirmed, h.Halted = damage, false, halts
		}
	})
}

// observe records the damage that an operation has met, if any, and returns err.
func (m *healthMonitor) observe(file *boltfile.File, err error) error {
	if damage, ok := errors.AsType[*DamagedError](err); ok {
		m.recordDamage(file, damage, false)
	} else if m != nil && errors.Is(err, fileops.ErrPages) && m.get().Damage == nil {
		// A bug in a query panics just like a corrupt page, so let a verification decide.
		signal(m.verifyNow)
	}
	return err
}

// recordVerification records the findings of a check. before is the health when the check began.
func (m *healthMonitor) recordVerification(file *boltfile.File, findings []*DamagedError, before Health) {
	if len(findings) > 0 {
		m.recordDamage(file, findings[0], errors.Is(findings[0], boltfile.ErrAllocation))
		return
	}
	m.update(file, func(h *Health) {
		if !h.Halted && h.FoundAt.Equal(before.FoundAt) { // the check may have missed later damage
			*h = Health{VerifiedAt: time.Now()}
		}
	})
}
