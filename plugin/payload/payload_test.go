package payload

import "testing"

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
