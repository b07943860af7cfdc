package specfile

import (
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/internal/testkit/specdoc"
)

// spoil gives every text in and below v an invalid value.
func spoil(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		v.SetString("?")
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		spoil(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		spoil(v.Index(0))
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() {
				spoil(value)
			}
		}
	}
}

func TestTheSchemaHasTheEnumsOfTheValidation(t *testing.T) {
	sorted := func(values []string) string { return strings.Join(slices.Sorted(slices.Values(values)), " ") }
	described, validated := map[string]bool{}, map[string]bool{}
	for _, k := range slices.Concat(slices.Collect(maps.Values(specdoc.Read(t, "..")))...) {
		if len(k.Values) > 0 {
			described[sorted(k.Values)] = true
		}
	}

	for _, reach := range []func(*spec.Channel){
		func(*spec.Channel) {},
		func(c *spec.Channel) { c.Emitters[0].Kind = spec.KindQueue },
		func(c *spec.Channel) { c.Inbound.Scheme = "hmac" },
		func(c *spec.Channel) { c.Emitters[0].Kind = spec.KindWebhook },
	} {
		var c spec.Channel
		spoil(reflect.ValueOf(&c).Elem())
		reach(&c)
		for _, m := range regexp.MustCompile(`is not one of (.*)`).FindAllStringSubmatch(c.Validate().Error(), -1) {
			validated[sorted(strings.Split(m[1], ", "))] = true
		}
	}

	require.Equal(t, slices.Sorted(maps.Keys(validated)), slices.Sorted(maps.Keys(described)))
}
