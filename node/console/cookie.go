package console

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// cookie is one kind of sealed value in the browser. Each kind has its own key, so none passes for another.
type cookie struct {
	name string
	life time.Duration
}

var (
	// sessionCookie holds the user's token. The API checks that token at each call, so a forged session gives no right.
	sessionCookie = cookie{"penstock_session", 12 * time.Hour}
	ssoCookie     = cookie{"penstock_sso", 10 * time.Minute}
	noticeCookie  = cookie{"penstock_notice", time.Minute}
)

// maxCookie is the longest value that all browsers keep, with space for the name.
const maxCookie = 4000

type sealed[T any] struct {
	Value T     `json:"v"`
	Until int64 `json:"u"` // in Unix seconds
}

func (v *visit) cipherFor(c cookie) (cipher.AEAD, error) {
	secret, ok := v.console.cfg.Secret()
	if !ok {
		return nil, rejection(http.StatusServiceUnavailable, "This node has not joined its cluster yet, so it cannot keep a session.")
	}
	key, err := hkdf.Key(sha256.New, secret, nil, "console "+c.name, 32)
	if err != nil {
		return nil, fmt.Errorf("derive the key of %s: %w", c.name, err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("use the key of %s: %w", c.name, err)
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// keep seals a value into the cookie.
func (v *visit) keep(c cookie, value any) error {
	aead, err := v.cipherFor(c)
	if err != nil {
		return err
	}
	plain, err := json.Marshal(sealed[any]{value, time.Now().Add(c.life).Unix()})
	if err != nil {
		return fmt.Errorf("encode %s: %w", c.name, err)
	}
	text := base64.RawURLEncoding.EncodeToString(aead.Seal(nil, nil, plain, nil))
	if len(text) > maxCookie {
		return rejection(http.StatusBadRequest, fmt.Sprintf(
			"The cookie %s would have %d bytes, but a browser keeps only %d. If this is a login, let the issuer put fewer claims into its token.",
			c.name, len(text), maxCookie))
	}
	v.setCookie(c, text, int(c.life.Seconds()))
	return nil
}

// kept returns the value of the cookie, unless it is missing, forged or too old.
func kept[T any](v *visit, c cookie) (value T, ok bool) {
	sent, err := v.r.Cookie(c.name)
	if err != nil || len(sent.Value) > maxCookie {
		return value, false
	}
	aead, err := v.cipherFor(c)
	if err != nil {
		return value, false
	}
	box, _ := base64.RawURLEncoding.DecodeString(sent.Value) // Open rejects a part
	plain, err := aead.Open(nil, nil, box, nil)
	var s sealed[T]
	if err != nil || json.Unmarshal(plain, &s) != nil || time.Now().Unix() >= s.Until {
		return value, false
	}
	return s.Value, true
}

func (v *visit) forget(c cookie) { v.setCookie(c, "", -1) }

// setCookie names no path. The browser then takes the console's folder, with the prefix of a proxy.
func (v *visit) setCookie(c cookie, value string, maxAge int) {
	http.SetCookie(v.w, &http.Cookie{
		Name: c.name, Value: value, MaxAge: maxAge, HttpOnly: true, SameSite: http.SameSiteLaxMode, Secure: v.overTLS(),
	})
}

// overTLS reports whether the browser uses TLS, perhaps only as far as a proxy. A false header harms only its sender.
func (v *visit) overTLS() bool {
	return v.r.TLS != nil || v.r.Header.Get("X-Forwarded-Proto") == "https" || strings.HasPrefix(v.r.Header.Get("Origin"), "https:") ||
		(v.name == "sso" || v.name == "callback") && strings.HasPrefix(v.console.cfg.URL, "https:")
}
