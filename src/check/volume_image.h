// Reads the image of one volume.
#pragma once

#include "check/image.h"

namespace etcfs::check {

// As load_image(), but reads only the volume's key ranges, its snapshots, and the free maps and
// pins of the arenas that it uses. kNotFound: there is no such volume. Blocks.
Result<Image> load_volume_image(meta::Kv& kv, const meta::Keys& keys, VolumeId id,
                                Nanos page_timeout, const KeyObserver& on_key = {});

}  // namespace etcfs::check
