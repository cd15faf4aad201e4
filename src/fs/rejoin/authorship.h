// Authorship notes which process makes each change, so that a rejoin knows who has lost it, and
// refuses the changes of those who may depend on a discarded one.
#pragma once

#include <string_view>

#include "fs/advisory/advisory.h"
#include "fs/durability/dependents.h"
#include "fs/open/open_file_table.h"
#include "fs/rejoin/exclusive_names.h"

namespace etcfs::fs {

class Authorship {
 public:
  struct Deps {
    Processes* processes;  // may be null
    bool refuse_dependents;
    Advisory& advisory;
    OpenFileTable& opens;
    ExclusiveNames& exclusive_names;
  };
  explicit Authorship(const Deps& deps) : d_(deps) {}

  // These are about the current request, and return kIo for a dependent. They may block briefly.
  Result<void> admit();
  // Blocks only while there are dependents, because a later write could overtake this one.
  Result<void> admit_write(Handle handle, WriteFlags flags);
  Result<void> check();  // for a request that changes no file
  void await_writer();   // at a close, after which the process may exit

  void note_exclusive(Ino directory, std::string_view name, Ino ino);
  Result<Entry> note_exclusive(Ino directory, std::string_view name, Result<Entry> created) {
    if (created) note_exclusive(directory, name, created->ino);
    return created;
  }
  void note_inherited_changes_committed() {
    if (d_.processes) d_.processes->forget_earlier_writers();
  }

 private:
  RequestContext* request_to_attribute() const;
  Result<void> check(const ProcessRef& process);

  const Deps d_;
};

}  // namespace etcfs::fs
