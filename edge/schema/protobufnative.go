package schema

import (
	"encoding/json"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"wayside/edge"
)

// protobufNative is the JSON definition of a PROTOBUF_NATIVE schema. As in Pulsar, a definition is
// valid if its root message exists in its root file, and two definitions are compatible if their
// root messages have the same name.
//
// The descriptor set is scanned in place. Unmarshaling it with descriptorpb would let a client
// allocate about 100 times the size of its input.
type protobufNative struct {
	Set  []byte `json:"fileDescriptorSet"`
	Type string `json:"rootMessageTypeName"`
	File string `json:"rootFileDescriptorName"`
}

// Field numbers in descriptor.proto.
const (
	fieldSetFile        = 1 // FileDescriptorSet.file
	fieldFileName       = 1 // FileDescriptorProto.name
	fieldFilePackage    = 2
	fieldFileDependency = 3
	fieldFileMessage    = 4
	fieldMessageName    = 1 // DescriptorProto.name
	fieldMessageNested  = 3
)

// rootMessage validates a definition and returns the full name of its root message.
func rootMessage(data []byte) (string, error) {
	var d protobufNative
	if err := json.Unmarshal(data, &d); err != nil {
		return "", invalid("deserialize ProtobufNative Schema failed: %w", err)
	}

	files := map[string][]byte{}
	eachBytesField(d.Set, fieldSetFile, func(file []byte) { files[stringField(file, fieldFileName)] = file })
	root, ok := files[d.File]
	if !ok {
		return "", invalid("deserialize ProtobufNative Schema failed: file %.80q is not in the descriptor set", d.File)
	}

	for _, file := range files {
		eachBytesField(file, fieldFileDependency, func(name []byte) { ok = ok && files[string(name)] != nil })
	}

	if !ok {
		return "", invalid("deserialize ProtobufNative Schema failed: a dependency is not in the descriptor set")
	}

	path := strings.TrimPrefix(strings.TrimPrefix(d.Type, stringField(root, fieldFilePackage)), ".")
	message := root
	number := protowire.Number(fieldFileMessage)
	for name := range strings.SplitSeq(path, ".") {
		message = findMessage(message, number, name)
		if message == nil {
			return "", invalid("protobuf root message descriptor is null: %.80q is not in file %.80q", d.Type, d.File)
		}

		number = fieldMessageNested
	}

	return d.Type, nil
}

func checkProtobufNative(old, next *edge.Schema) error {
	before, err := rootMessage(old.Data)
	if err != nil {
		return incompatible("%w", err)
	}

	after, err := rootMessage(next.Data)
	if err != nil {
		return incompatible("%w", err)
	}

	if before != after {
		return incompatible("Protobuf root message isn't allow change!")
	}

	return nil
}

// eachBytesField calls visit for each value of a length-delimited field. It stops at malformed
// input.
func eachBytesField(message []byte, want protowire.Number, visit func([]byte)) {
	for len(message) > 0 {
		number, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return
		}

		size := protowire.ConsumeFieldValue(number, kind, message[n:])
		if size < 0 {
			return
		}

		if number == want && kind == protowire.BytesType {
			value, _ := protowire.ConsumeBytes(message[n:])
			visit(value)
		}

		message = message[n+size:]
	}
}

func stringField(message []byte, number protowire.Number) (value string) {
	eachBytesField(message, number, func(b []byte) { value = string(b) })
	return value
}

// findMessage returns the DescriptorProto with the given name in a repeated field, or nil.
func findMessage(message []byte, number protowire.Number, name string) (found []byte) {
	eachBytesField(message, number, func(b []byte) {
		if found == nil && stringField(b, fieldMessageName) == name {
			found = b
		}
	})

	return found
}
