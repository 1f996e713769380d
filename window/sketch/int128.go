package sketch

import (
	"encoding/binary"
	"math/big"
	"math/bits"
)

// int128 is a two's complement integer. The sum of 2^62 int64 values stays below 2^125.
type int128 struct{ high, low uint64 }

// signedProduct returns v·n.
func signedProduct(v int64, n uint64) int128 {
	high, low := bits.Mul64(uint64(v), n)
	if v < 0 {
		high -= n // correct for the unsigned multiplication, which read the negative v as v + 2^64
	}
	return int128{high, low}
}

func (a int128) add(b int128) int128 {
	low, carry := bits.Add64(a.low, b.low, 0)
	high, _ := bits.Add64(a.high, b.high, carry)
	return int128{high, low}
}

func (a int128) sub(b int128) int128 {
	low, borrow := bits.Sub64(a.low, b.low, 0)
	high, _ := bits.Sub64(a.high, b.high, borrow)
	return int128{high, low}
}

// cmp compares as signed integers.
func (a int128) cmp(b int128) int {
	switch {
	case a == b:
		return 0
	case a.sub(b).high>>63 != 0: // a < b; the subtraction cannot overflow, because both lie within ±2^126
		return -1
	}
	return 1
}

func (a int128) big() *big.Int {
	z := new(big.Int).SetInt64(int64(a.high))
	z.Lsh(z, 64)
	return z.Add(z, new(big.Int).SetUint64(a.low))
}

// int128Of converts i, whose magnitude must fit in 127 bits.
func int128Of(i *big.Int) int128 {
	var b [16]byte
	new(big.Int).Abs(i).FillBytes(b[:])
	v := int128{binary.BigEndian.Uint64(b[:8]), binary.BigEndian.Uint64(b[8:])}
	if i.Sign() < 0 {
		return int128{}.sub(v)
	}
	return v
}

func (a int128) sign() int { return a.cmp(int128{}) }

// int64 returns a as an int64, and whether it fits.
func (a int128) int64() (v int64, ok bool) {
	v = int64(a.low)
	return v, a.high == uint64(v>>63)
}

// shiftLeft returns a·2^n.
func (a int128) shiftLeft(n uint) int128 {
	if n >= 64 {
		return int128{a.low << (n - 64), 0}
	}
	return int128{a.high<<n | a.low>>(64-n), a.low << n}
}
