#include "fs/rejoin/authorship.h"

namespace etcfs::fs {

// Otherwise the author matters only if the change may rely on an advisory lock.
RequestContext* Authorship::request_to_attribute() const {
  const bool matters = d_.processes && (d_.refuse_dependents || d_.advisory.local().in_use());
  return matters ? RequestContext::current() : nullptr;
}

Result<void> Authorship::admit() {
  RequestContext* request = request_to_attribute();
  if (!request) return {};
  request->set_author(d_.processes->identify(request->caller()));
  await_writer();
  return check(RequestContext::current_author());
}

Result<void> Authorship::admit_write(Handle handle, WriteFlags flags) {
  if (RequestContext* request = request_to_attribute()) {
    request->set_author(flags.writeback ? d_.opens.mapper_of(handle)
                                        : d_.processes->identify(request->caller()));
    if (!flags.writeback) ETCFS_CHECK(check(RequestContext::current_author()));
  }
  return flags.append && !flags.writeback ? Result<void>() : d_.opens.check_overwrite(handle);
}

Result<void> Authorship::check() {
  const RequestContext* request = request_to_attribute();
  if (!request || d_.processes->dependents().empty()) return {};
  return check(d_.processes->identify(request->caller()));
}

Result<void> Authorship::check(const ProcessRef& process) {
  Dependents& dependents = d_.processes->dependents();
  if (!d_.refuse_dependents || dependents.empty()) return {};
  if (dependents.needs_lineage(process)) d_.processes->await(process, Processes::kRejoinPatience);
  return dependents.refuses(process) ? Result<void>(Reason::kIo) : Result<void>();
}

void Authorship::await_writer() {
  if (const RequestContext* request = request_to_attribute(); request && d_.refuse_dependents)
    d_.processes->await_newcomer(request->caller());
}

void Authorship::note_exclusive(Ino directory, std::string_view name, Ino ino) {
  const ProcessRef& creator = RequestContext::current_author();
  if (d_.refuse_dependents && has_service(creator))
    d_.exclusive_names.add({directory, std::string(name), ino, creator, rt::now()});
}

}  // namespace etcfs::fs
