def cleanup(case: str):
    print(f"{case}: ran in mail_tasks")


def tidy_up(case: str):
    print(f"{case}: ran tidy_up")
