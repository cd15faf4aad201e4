// Helpers for text that comes from users and goes into messages.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>

#include "base/ids.h"

namespace etcfs {

// Length of the UTF-8 character at the start of `text`; 0 if there is no valid one.
std::size_t utf8_length(std::string_view text);

// Writes control characters, invisible spaces and bytes that are not UTF-8 as \xNN, so that the
// result is one line and safe on a terminal. Escaping twice changes nothing.
std::string escape_controls(std::string_view text);

// 'text' for an error message: escaped, and shortened if it is very long.
std::string in_quotes(std::string_view text);

std::string_view trimmed(std::string_view text);  // without white space at either end
std::string lower_case(std::string_view text);    // of ASCII letters

// Removes the text up to the first separator, and the separator, and returns that text.
std::string_view take_until(std::string_view& text, char separator);

// Stands for the unknown part of a path.
inline std::string unknown_path(Ino ino) { return "<inode " + std::to_string(ino.v) + ">"; }

}  // namespace etcfs
