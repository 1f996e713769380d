package sketch

import (
	"fmt"
	"math/bits"
	"strconv"
	"strings"
)

// Billionths is a fraction from 0 to 1 in decimal fixed point. One tenth is exactly 100,000,000,
// unlike the nearest float64, so a tenth of ten values is exactly one value.
type Billionths uint32

// Whole is the fraction 1.
const Whole Billionths = 1_000_000_000

// ParseBillionths parses a decimal from 0 to 1 with at most nine decimal places.
func ParseBillionths(s string) (Billionths, error) {
	whole, decimals, _ := strings.Cut(s, ".")
	if whole+decimals == "" || len(whole) > 1 || len(decimals) > 9 || strings.Trim(whole+decimals, "0123456789") != "" {
		return 0, fmt.Errorf("sketch: %.40q is not a decimal from 0 to 1 with at most nine decimals", s)
	}
	b, err := strconv.ParseUint(whole+decimals+strings.Repeat("0", 9-len(decimals)), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("sketch: %.40q: %w", s, err)
	}
	if b > uint64(Whole) {
		return 0, fmt.Errorf("sketch: fraction %.40q is greater than 1", s)
	}
	return Billionths(b), nil
}

// String returns the fraction as its shortest decimal.
func (b Billionths) String() string {
	s := strings.TrimRight(fmt.Sprintf("%d.%09d", b/Whole, b%Whole), "0")
	return strings.TrimSuffix(s, ".")
}

// Of multiplies n by the fraction b. It returns the whole part of the product, and the remainder in
// billionths.
func (b Billionths) Of(n uint64) (whole, rest uint64) {
	high, low := bits.Mul64(n, uint64(b))
	return bits.Div64(high, low, uint64(Whole))
}
