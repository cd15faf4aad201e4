#pragma once

namespace etcfs::daemon {
inline constexpr const char* kVersion = "0.4.0";
}
