package pulsarpb

import (
	"unsafe"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/runtime/protoimpl"
)

// reflected is ProtoReflect of every message: scripts/gen has them call it, where the generator
// writes the same out for each. at is where m lies, nil for a nil message.
func reflected(m any, at unsafe.Pointer, info *protoimpl.MessageInfo) protoreflect.Message {
	if at == nil {
		return info.MessageOf(m)
	}
	state := protoimpl.X.MessageStateOf(protoimpl.Pointer(at))
	if state.LoadMessageInfo() == nil {
		state.StoreMessageInfo(info)
	}
	return state
}
