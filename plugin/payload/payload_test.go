package payload

import (
	"errors"
	"testing"
)

func TestNoFieldOfAFormVanishes(t *testing.T) {
	for form, want := range map[string]string{
		"b=1&a=x;y":               `{"a":"x;y","b":"1"}`,
		"b=%4&a=100%":             `{"a":"100%","b":"%4"}`,
		"a=%zz+%41":               `{"a":"%zz A"}`,
		"a=x&payload={name}":      `{"a":"x","payload":"{name}"}`,
		`payload=%7B"a":"x;y"%7D`: `{"a":"x;y"}`,
	} {
		if got, err := JSON(Form, []byte(form)); string(got) != want || err != nil {
			t.Errorf("%s: got %s and %v, want %s", form, got, err, want)
		}
	}
}

func TestFieldsOfAFormHaveNoNeedlessEscapes(t *testing.T) {
	if got, err := JSON(Form, []byte("a=%3Cb%3E%26")); err != nil || string(got) != `{"a":"<b>&"}` {
		t.Fatalf("got %s, %v", got, err)
	}
}

func TestDataThatStartsLikeJSONIsNeverAForm(t *testing.T) {
	forms := map[string]string{
		Form:                           `&payload=%7B"cents":1%7D`,
		MultipartForm + "; boundary=b": "\r\n--b\r\nContent-Disposition: form-data; name=cents\r\n\r\n1\r\n--b--\r\n",
	}
	starts := map[string]string{
		"an object":         `{"cents": 999}`,
		"an array":          `[999]`,
		"a string":          `"999"`,
		"white space":       " \t\r\n\f{}",
		"a byte order mark": "\xef\xbb\xbf {}",
		"UTF-16":            "\xfe\xff\x00{\x00}",
		"UTF-32":            "\x00\x00\x00{",
		"a comment":         "/**/{}",
		"a # comment":       "#\n{}",
		"a Unicode space":   "\u00a0\u2028{}",
		"a line comment":    "//\n{}",
	}

	for contentType, form := range forms {
		if _, err := JSON(contentType, []byte("2fa[0]={}"+form)); err != nil {
			t.Errorf("%s that only contains JSON: %v", contentType, err)
		}

		for name, start := range starts {
			if got, err := JSON(contentType, []byte(start+form)); !errors.Is(err, ErrMalformed) {
				t.Errorf("%s that starts with %s: got %s and %v, want ErrMalformed", contentType, name, got, err)
			}
		}
	}
}
