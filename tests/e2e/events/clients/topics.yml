- hosts: localhost
  gather_facts: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
  module_defaults:
    group/aws:
      endpoint_url: "{{ lookup('env', 'AWS_ENDPOINT_URL') }}"
  tasks:
    - name: Create a topic with only a name
      community.aws.sns_topic:
        name: plain

    - name: Create a topic, and change nothing the second time
      community.aws.sns_topic:
        name: news
        display_name: News
        tags: {team: video}
        subscriptions:
          - {protocol: sqs, endpoint: "{{ queue }}"}
      loop: [first, second]
      register: result
      failed_when: result.failed | default(false) or result.changed != (item == "first")

    - name: Publish a text for each protocol
      community.aws.sns: {topic: news, subject: Hello, msg: other, sqs: structured}

    - name: Publish one text
      community.aws.sns: {topic: news, subject: Hello, msg: plain, message_structure: string}

    - name: Delete the topics
      community.aws.sns_topic: {name: "{{ item }}", state: absent}
      loop: [plain, news]
