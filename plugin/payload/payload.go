// Package payload decides from an event's content type which fields its data has. The node and the connectors both
// use it, so that filters, schemas, ids, keys and columns see the same fields.
package payload

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/url"
	"strings"
	"unicode"
	"unicode/utf8"
)

// These errors are returned by JSON. They never quote the data.
var (
	// ErrNoFields means that the data is absent, or that its content type is neither JSON nor a form.
	ErrNoFields = errors.New("is neither JSON nor a form")
	// ErrMalformed means that the data is not what its content type says.
	ErrMalformed = errors.New("does not fit its content type")
)

// The content types of forms.
const (
	Form          = "application/x-www-form-urlencoded"
	MultipartForm = "multipart/form-data"
)

// maxParts limits the parts of a multipart form, as net/url limits the fields of the other kind.
const maxParts = 10_000

// IsJSON reports whether the subtype is json or ends in +json. Parameters and case do not matter.
func IsJSON(contentType string) bool {
	_, sub, _ := strings.Cut(Media(contentType), "/")
	return sub == "json" || strings.HasSuffix(sub, "+json")
}

// Media returns a content type in lower case and without its parameters.
func Media(contentType string) string {
	name, _, _ := strings.Cut(contentType, ";")
	return strings.ToLower(strings.TrimSpace(name))
}

// JSON returns the fields of data as one JSON text, which may share memory with data.
//
// A form becomes an object of strings, with the first value of each name and without files. If its field payload
// holds a JSON object, as with Slack and GitHub, that object is the result.
//
// A form that starts like JSON is malformed. One body can be valid as both, with different fields, and a destination
// that parsed it as JSON would act on values that no schema or filter has checked.
func JSON(contentType string, data []byte) ([]byte, error) {
	switch media := Media(contentType); {
	case len(data) == 0:
		return nil, ErrNoFields
	case (media == Form || media == MultipartForm) && startsLikeJSON(data):
		return nil, ErrMalformed
	case media == Form:
		form, err := url.ParseQuery(escapeStrays(string(data)))
		if err != nil { // too many fields
			return nil, ErrMalformed
		}
		return formJSON(form)
	case media == MultipartForm:
		form, err := readParts(contentType, data)
		if err != nil {
			return nil, ErrMalformed
		}
		return formJSON(form)
	case !IsJSON(media):
		return nil, ErrNoFields
	case !utf8.Valid(data) || !json.Valid(data):
		return nil, ErrMalformed
	}
	return data, nil
}

// startsLikeJSON reports whether a lenient JSON parser could find an object, an array, a string or a comment at the start
// of data. Such parsers skip control characters and byte order marks, and some detect UTF-16 and UTF-32.
func startsLikeJSON(data []byte) bool {
	const byteOrderMark = '\ufeff'

	start := bytes.TrimLeftFunc(data, func(r rune) bool {
		// The byte order marks of UTF-16 and UTF-32 are invalid UTF-8.
		return unicode.IsSpace(r) || unicode.IsControl(r) || r == byteOrderMark || r == utf8.RuneError
	})
	return len(start) > 0 && strings.IndexByte(`{["/#`, start[0]) >= 0
}

// escapeStrays escapes each semicolon, and each percent sign that begins no escape. They are ordinary characters in
// a form (URL Standard, section 5.1), but net/url would leave their field out.
func escapeStrays(form string) string {
	isHex := func(i int) bool { return i < len(form) && strings.IndexByte("0123456789abcdefABCDEF", form[i]) >= 0 }

	var out strings.Builder
	out.Grow(len(form))
	for i := range len(form) {
		switch c := form[i]; {
		case c == ';':
			out.WriteString("%3B")
		case c == '%' && (!isHex(i+1) || !isHex(i+2)):
			out.WriteString("%25")
		default:
			out.WriteByte(c)
		}
	}
	return out.String()
}

func formJSON(form url.Values) ([]byte, error) {
	fields := make(map[string]string, len(form))
	for name := range form {
		fields[toUTF8(name)] = toUTF8(form.Get(name))
	}

	if wrapped := []byte(strings.TrimSpace(fields["payload"])); bytes.HasPrefix(wrapped, []byte("{")) && json.Valid(wrapped) {
		return wrapped, nil
	}

	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(fields)
	return bytes.TrimSpace(text.Bytes()), err
}

// toUTF8 interprets invalid UTF-8 as ISO 8859-1, the legacy encoding of forms. Replacing the invalid bytes instead could
// make distinct IDs equal.
func toUTF8(text string) string {
	if utf8.ValidString(text) {
		return text
	}

	runes := make([]rune, len(text))
	for i := range len(text) {
		runes[i] = rune(text[i])
	}
	return string(runes)
}

func readParts(contentType string, data []byte) (url.Values, error) {
	_, params, err := mime.ParseMediaType(contentType)
	if err != nil {
		return nil, err
	}

	form := url.Values{}
	parts := multipart.NewReader(bytes.NewReader(data), params["boundary"])
	for range maxParts {
		part, err := parts.NextPart()
		if err == io.EOF { //nolint:errorlint // a form that is cut off wraps io.EOF
			return form, nil
		}
		if err != nil {
			return nil, err
		}

		if part.FileName() != "" {
			continue
		}
		value, err := io.ReadAll(part)
		if err != nil {
			return nil, err
		}
		form.Add(part.FormName(), string(value))
	}
	return nil, multipart.ErrMessageTooLarge
}
