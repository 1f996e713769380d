package marks

import (
	"crypto/sha256"
	"sync"
)

// The leader removes the records of the ledger of loads through the log. The key and the value of a record are
//
//	8 bytes of a hash . "\xffledger\xff"
//	u8 1 if the record expires after TTL, else 0 . payload

const ledgerSuffix = "\xffledger\xff"

// lastingMs puts the expiry of a lasting record after that of all brief ones.
const lastingMs = 1 << 50

// LedgerKey returns the key of the ledger's record with an identity.
func LedgerKey(identity string) Key {
	sum := sha256.Sum256([]byte(identity))
	return Key(append(sum[:8], ledgerSuffix...))
}

// IsLedgerKey reports whether key is a result of LedgerKey.
func IsLedgerKey(key Key) bool { return string(key[8:]) == ledgerSuffix }

func ledgerExpiryMs(value []byte, changedMs int64) int64 {
	if value[0] == 0 {
		return changedMs + lastingMs
	}
	return changedMs + TTL.Milliseconds()
}

// LedgerCount returns the number of marks that are records of the ledger.
func (x *Table) LedgerCount() int { return x.ledgerCount }

// ExpiringLedgerRecords returns up to limit records that expire by a time, the earliest first. It takes the given lock,
// which guards the table.
func (x *Table) ExpiringLedgerRecords(lock sync.Locker, byMs int64, limit int) []IdleStream {
	return x.oldestMarks(lock, limit, IsLedgerKey, func(m *header) bool { return m.lastPointMs <= byMs })
}
