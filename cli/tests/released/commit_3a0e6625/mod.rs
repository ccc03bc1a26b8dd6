//! Release 0.1.5, commit 3a0e6625. Its commands, flags, exit codes and `--json` fields are those of commit b1bcdb67.

#[test]
fn commands_work_on_its_directory_and_replica() {
    super::commit_e2b94075::check_exit_codes("3a0e6625");
}
