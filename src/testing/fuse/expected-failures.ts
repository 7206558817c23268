/** The cases of pjdfstest that a writable mount fails by design. Any other failure is an error. */

export type ExpectedFailures = {
  readonly why: string;
  readonly cases: readonly RegExp[];
  /** The cases may pass. Otherwise one that passes is an error, so that this list cannot outlive its reasons. */
  readonly dependsOnTiming?: true;
};

export const expectedFailures: readonly ExpectedFailures[] = [
  {
    why: "the namespace has no FIFOs, sockets or devices",
    cases: [
      /::(fifo|socket|block|char)$/,
      /^(mkfifo|mknod)::(changed_time_fields_success|permission_bits_from_mode|uid_gid_eq_euid_egid)$/,
      /^open::(fifo_nonblock_wronly|socket_error)$/,
    ],
  },
  {
    why: "there are no hard links, and every link count is 1",
    cases: [
      /^link::(changed_ctime_success|remove_link|share_metadata)::regular$/,
      /^rename::(to_multiply_linked::regular|preserve_metadata::regular|updates_link_parent)$/,
      /^unlink::(update_ctime_success|unchanged_ctime_failed)::regular$/,
    ],
  },
  {
    why: "an inode has one time, which is shown as atime, ctime and mtime",
    cases: [
      /^utimensat::(changes_timestamps::(regular|dir)|follow_symlink|subsecond|utime_omit|y2038)$/,
      /^chmod::update_ctime::(regular|dir)$/,
    ],
  },
  {
    why: "a running program keeps its content, so its file may be opened for writing",
    cases: [/^open::etxtbsy$/],
  },
  {
    why: "a directory's time changes when a new file is published, not when it is created",
    cases: [
      /^open::(changed_time_fields_success|exists_no_update)$/,
      /^link::unchanged_ctime_fails::regular$/,
      /^unlink::update_mtime_ctime_success_folder::regular$/,
    ],
    dependsOnTiming: true,
  },
];
