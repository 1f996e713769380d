package auth

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/storage"
)

// SessionLifetime is the time from a login to the end of its session. No server stores a session, so a
// logout cannot end a copy of the cookie. A longer lifetime lets such a copy work for longer, and a shorter
// one asks for the token more often.
const SessionLifetime = 24 * time.Hour

// Issuer is the kind of server that has begun a session. A session is valid only for the pages of that kind.
type Issuer byte

// The issuers.
const (
	ByMember Issuer = iota + 1
	ByGateway
)

// Session stands in for a token in a browser. It is this record, in base64:
//
//	| end, in Unix seconds: 8 | secret ID: 8 | nonce: 12 | encrypted secret | tag: 16 |
//
// The key and the secret ID derive from the secret's hash, which only the members store. So every member can
// open a session, and the browser cannot. The hash alone, as in a backup, does not suffice to make one,
// because the record must contain the secret.
type Session string

const (
	sessionEndBytes    = 8
	sessionHeaderBytes = sessionEndBytes + 8
)

// NewSession returns a session for a secret, which it does not check.
func NewSession(secret string, by Issuer, now time.Time) Session {
	hash := tokens.Hash(secret)
	id := secretID(hash)

	header := binary.BigEndian.AppendUint64(nil, uint64(now.Add(SessionLifetime).Unix()))
	header = append(header, id[:]...)

	sealed := sessionCipher(hash, by).Seal(nil, nil, []byte(secret), header)
	return Session(base64.RawURLEncoding.EncodeToString(slices.Concat(header, sealed)))
}

// secretID identifies a secret without revealing its hash.
func secretID(hash [sha256.Size]byte) [8]byte {
	id := sha256.Sum256(append([]byte("dmt session ID "), hash[:]...))
	return [8]byte(id[:])
}

func sessionCipher(hash [sha256.Size]byte, by Issuer) cipher.AEAD {
	key := sha256.Sum256(slices.Concat([]byte("dmt session key "), []byte{byte(by)}, hash[:]))

	// These fail only for a key of the wrong size, or for another cipher.
	block, _ := aes.NewCipher(key[:])
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

// decode splits the record. It returns nil if s is malformed.
func (s Session) decode() (header, sealed []byte) {
	record, err := base64.RawURLEncoding.DecodeString(string(s))
	if err != nil || len(record) < sessionHeaderBytes {
		return nil, nil
	}
	return record[:sessionHeaderBytes], record[sessionHeaderBytes:]
}

func (s Session) hasExpired(now time.Time) bool {
	header, _ := s.decode()
	return header != nil && now.Unix() >= int64(binary.BigEndian.Uint64(header))
}

// open returns the secret in s, or "" if s has expired or belongs to no listed token. The caller must check
// that secret like any other.
func (s Session) open(list []storage.Token, by Issuer, now time.Time) string {
	header, sealed := s.decode()
	if header == nil || s.hasExpired(now) {
		return ""
	}

	id := [8]byte(header[sessionEndBytes:])
	for _, token := range list {
		for _, stored := range token.Secrets {
			if secretID(stored.Hash) != id {
				continue
			}
			if secret, err := sessionCipher(stored.Hash, by).Open(nil, nil, sealed, header); err == nil {
				return string(secret)
			}
		}
	}
	return ""
}

// CookieName returns the name of the cookie of the servers with this identity. A browser sends a cookie to all
// ports of a host, so each cluster needs its own name.
func CookieName(identity string) string {
	sum := sha256.Sum256([]byte(identity))
	return fmt.Sprintf("dmt_session_%x", sum[:4])
}

// Cookie is the content of a browser's cookie.
type Cookie struct {
	Session Session
	// TokenName is only for display, because a browser can change it. A gateway has no other record of it.
	TokenName string
}

// String returns the value of the cookie.
func (c Cookie) String() string {
	return string(c.Session) + "." + base64.RawURLEncoding.EncodeToString([]byte(c.TokenName))
}

// ReadCookie returns the named cookie of a request, or the zero Cookie if it is absent or malformed.
func ReadCookie(r *http.Request, name string) Cookie {
	cookie, err := r.Cookie(name)
	if err != nil {
		return Cookie{}
	}

	session, encodedName, _ := strings.Cut(cookie.Value, ".")
	tokenName, err := base64.RawURLEncoding.DecodeString(encodedName)
	if err != nil {
		return Cookie{}
	}
	return Cookie{Session(session), string(tokenName)}
}
